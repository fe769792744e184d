# Starts the node of a pod. The arguments are further options of `millpond serve`.
#
# A volume that has served before starts at once, without the operator. Any other waits for the
# instruction in the pod's annotations. The file `zone` marks a volume that may serve.
set -eu
trap "exit 143" TERM
identity=$MILLPOND_DATA/node
[ -e "$identity" ] || echo "the volume is empty: waiting for the operator's instruction" >&2
until [ -e "$identity" ] && [ -e /data/zone ]; do
  instruction=$(cat /etc/millpond/pod/instruction)
  case $instruction in
    "") ;;
    found) rm -f /data/zone; [ -e "$identity" ] || millpond init ;;
    *) cp /etc/millpond/pod/zone /data/zone; sync /data/zone /data ;;
  esac
  case $instruction in
    join) break ;;
    replace*) set -- "$@" --replace "${instruction#replace }"; break ;;
  esac
  sleep 1
done
# A founder that is alone accepts --join only if that includes its own address.
exec millpond serve --listen "$POD_IP:7400" --join "$SEEDS,$POD_IP:7400" --http 0.0.0.0:7480 \
  --rack="$(cat /data/zone)" "$@"
