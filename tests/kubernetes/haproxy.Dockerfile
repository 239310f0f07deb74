# The image of the chart's balancer, for machines that reach no registry.
FROM kvs-base
RUN apt-get update && apt-get install -y --no-install-recommends haproxy
