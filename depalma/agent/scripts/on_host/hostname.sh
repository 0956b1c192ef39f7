#!/bin/sh
# `hostname` in a job whose nodes cannot resolve each other's names. Scripts call it to learn where to connect to.
case $* in
    -i | --ip-address) exec echo "$_d_address" ;;
    '' | -s | --short | -f | --fqdn) [ -n "$SLURM_STEP_ID" ] || exec echo "$_d_address" ;;
esac
PATH=$(printf %s "$PATH" | tr : '\n' | grep -v '/\.depalma/' | paste -sd: -)
exec hostname "$@"
