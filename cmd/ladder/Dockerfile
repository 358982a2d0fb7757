# An image with nothing but the command, which has its own time zones and CA certificates.
# Each Linux archive of `make dist` contains this file and all that it copies:
#
#   docker build -t ladder - < dist/ladder_linux_amd64.tar.gz
FROM scratch
COPY ladder /usr/local/bin/
# The directory belongs to the user, because sorting a long list needs a temporary file.
COPY --chown=65532:65532 LICENSE THIRD_PARTY_LICENSES /home/ladder/
ENV TMPDIR=/home/ladder
WORKDIR /home/ladder
# A number, so that Kubernetes can check runAsNonRoot.
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/ladder"]
CMD ["--help"]
