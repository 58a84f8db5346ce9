# meshd in a container: docker build -t meshd .
# The files come from the program that also builds the image of a release, so both images are the same.
FROM debian:trixie-slim AS build
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates gcc mmdebstrap python3-dev python3-venv
WORKDIR /source
COPY . .
RUN python3 -m venv /venv \
 && /venv/bin/pip install --constraint constraints.txt attrs \
 && /venv/bin/python -m tools.artefacts.image /image

FROM scratch
COPY --from=build /image /
ENV PATH=/opt/meshd/bin:/usr/sbin:/usr/bin XDG_STATE_HOME=/var/lib MESHD_CONTAINER=true
USER 65532:65532
VOLUME /var/lib/meshd
HEALTHCHECK --interval=10s --timeout=3s --start-period=20s CMD ["python3", "/opt/meshd/ready.py"]
ENTRYPOINT ["meshd"]
CMD ["--help"]
