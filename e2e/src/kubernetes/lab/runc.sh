#!/bin/sh
# runc for a machine that lacks CAP_SYS_RESOURCE, where the real one cannot start a container that asks for it. This one
# removes the request. Privileged containers get only what the machine has anyway.
previous=
for word; do
  case $previous in
    --bundle) file=$word/config.json ;;
    --process) file=$word ;;
    *) file= ;;
  esac
  [ -z "$file" ] || sed -i -E 's/,"CAP_SYS_RESOURCE"//g; s/"CAP_SYS_RESOURCE",?//g' "$file"
  previous=$word
done
exec /run/bin/real-runc "$@"
