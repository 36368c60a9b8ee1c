# An extension image for CloudNativePG. The build context is the relocatable tree; see docs/guides/kubernetes.md.
FROM scratch
COPY . /
USER 65532:65532
