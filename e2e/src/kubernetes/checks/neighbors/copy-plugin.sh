#!/bin/sh
# The entry point of the image of Velero's plugin, which is an init container of Velero's server.
exec cp /bin/velero-plugin-for-aws /target/
