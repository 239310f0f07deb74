# A machine with systemd, on which the package is installed as the guide says.
ARG IMAGE=twisted-kvs
FROM ${IMAGE} AS package

FROM kvs-base
RUN apt-get update -q && apt-get install -q -y --no-install-recommends systemd
COPY --from=package /opt/kvs /opt/kvs
# The default target would start logins on the consoles.
CMD ["/lib/systemd/systemd", "--unit=basic.target"]
