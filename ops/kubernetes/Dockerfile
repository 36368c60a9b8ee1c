# An extension image for CloudNativePG. The build context is the relocatable tree; see docs/guides/install.md.
FROM scratch
COPY . /
USER 65532:65532
