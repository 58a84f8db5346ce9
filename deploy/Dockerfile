# docker build -t meshd:0.1.0 -f deploy/Dockerfile .
FROM python:3.13-slim
# iptables and ip: for `meshd capture`, the init container of pods
RUN apt-get update \
 && apt-get install --yes --no-install-recommends iptables iproute2 \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY pyproject.toml constraints.txt README.md LICENSE ./
COPY meshd meshd
COPY tools/build_hook.py tools/
# What attrs compiles is kept for every start: pods cannot write it themselves.
RUN pip install --no-cache-dir --constraint constraints.txt . && rm -rf /source/* \
 && cd / && python -m meshd.attrs_bytecode_cache
WORKDIR /
USER 1337:1337
ENTRYPOINT ["meshd"]
