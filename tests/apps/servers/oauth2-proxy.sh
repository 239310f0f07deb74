# oauth2-proxy keeps sessions here, and takes a lock to refresh one.
. "${0%/*}/../tools/common.sh"

# A provider that lets everybody in.
provider=${SPARE%:*}:$((${SPARE#*:} + 1))
python3 - ${provider%:*} ${provider#*:} >provider.log 2>&1 <<'END' &
import sys, urllib.parse, wsgiref.simple_server

def answer(request, start):
    if request["PATH_INFO"] == "/login":
        query = dict(urllib.parse.parse_qsl(request["QUERY_STRING"]))
        back = urllib.parse.urlencode({"code": "any", "state": query["state"]})
        start("302 Found", [("Location", f"{query['redirect_uri']}?{back}")])
    else:
        start("200 OK", [])
    return [b'{"access_token": "any", "email": "ada@example.org"}']

wsgiref.simple_server.make_server(sys.argv[1], int(sys.argv[2]), answer).serve_forever()
END
NO_PROXY='*' oauth2-proxy --http-address $SPARE --upstream static://202 --email-domain '*' \
    --provider keycloak --client-id any --client-secret any --login-url http://$provider/login \
    --redeem-url http://$provider/ --validate-url http://$provider/ \
    --cookie-secret 0123456789abcdef --cookie-secure=false --cookie-refresh 1s \
    --session-store-type redis --redis-connection-url $URL >log 2>&1 &
patiently browse -f http://$provider/
patiently browse -f http://$SPARE/ready

same "$(status /)" 403
same "$(status /oauth2/start -L)" 202
is_refreshed() { same "$(status /)" 202 && grep 'Refreshing session' log; }
patiently is_refreshed
same "$(status /)" 202
# The session is there, and its lock is not.
same "$(cli dbsize)" 1

cp cookies stolen
status /oauth2/sign_out
mv stolen cookies
same "$(status /)" 403
