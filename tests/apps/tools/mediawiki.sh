# MediaWiki keeps its sessions, its object cache and its parsed pages here.
. "${0%/*}/common.sh"

wiki=/usr/share/mediawiki
export MW_CONFIG_FILE=$PWD/LocalSettings.php
php $wiki/maintenance/install.php --dbtype sqlite --dbpath $PWD --confpath $PWD \
    --server http://$SPARE --scriptpath '' --pass secret-enough Wiki Ada
cat >>LocalSettings.php <<'END'
$wgObjectCaches['redis'] = ['class' => 'RedisBagOStuff', 'servers' => [getenv('REDIS')]];
$wgMainCacheType = $wgSessionCacheType = $wgParserCacheType = 'redis';
$wgCacheDirectory = __DIR__;
$wgPingback = false;
END
php -S $SPARE -t $wiki >log 2>&1 &

api() { browse -f "http://$SPARE/api.php?format=json" "${@/#/-d}"; }
token() { api action=query meta=tokens type=$1 | grep -oE '[0-9a-f]{40}' | sed 's/$/%2B%5C/'; }

patiently api action=query
api action=login lgname=Ada lgpassword=secret-enough lgtoken=$(token login) | grep Success
for text in apples pears; do
    api action=edit title=Fruit text=$text assert=user token=$(token csrf) | grep Success
    api action=parse page=Fruit | grep -o "<p>$text"
done
for kind in MWSession pcache WANCache; do
    redis-cli -u redis://$OTHER keys "*$kind*" | grep -c $kind
done

# Without the cookie that remembers the user, the login is nowhere else.
sed -i /Token/d cookies
api action=query meta=userinfo | grep -o Ada
cli flushdb
api action=query assert=user | grep -o assertuserfailed
