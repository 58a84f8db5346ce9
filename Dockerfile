# meshd in a container: docker build -t meshd .
ARG PYTHON=3.13

FROM python:${PYTHON}-slim AS build
WORKDIR /src
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY meshd meshd
COPY tools/build_hook.py tools/
# Without pip and others' tests, which nobody needs there; with what attrs compiles at a first start, which a container
# could not keep.
RUN python3 -m venv --without-pip /opt/meshd \
 && python3 -m pip --python /opt/meshd/bin/python3 install --no-cache-dir --constraint constraints.txt . \
 && find /opt/meshd \( -name tests -o -name _tests \) -type d -prune -exec rm -r {} + \
 && cd / && /opt/meshd/bin/python3 -m meshd.attrs_bytecode_cache

FROM python:${PYTHON}-slim
COPY --from=build /opt/meshd /opt/meshd
COPY examples/containers/ready.py /opt/meshd/ready.py
# The user exists by number alone, which is how an orchestrator sees that it is not root. A new volume takes its owner
# from the directory that it is mounted at; /tokens is for what lets a proxy join.
RUN install -d -m 700 -o 65532 -g 65532 /var/lib/meshd /run/meshd /tokens
ENV PATH=/opt/meshd/bin:$PATH XDG_STATE_HOME=/var/lib MESHD_RUNTIME_DIR=/run/meshd
USER 65532:65532
VOLUME /var/lib/meshd
HEALTHCHECK --interval=10s --timeout=3s --start-period=20s CMD ["python3", "/opt/meshd/ready.py"]
ENTRYPOINT ["meshd"]
CMD ["--help"]
