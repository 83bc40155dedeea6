#!/usr/bin/env bash
# Starts two brokers, restarts one after the other under load, and checks that each message is stored exactly once.
# It needs the database, the variables and the certificate of docs/operations/deployment.md.
set -euo pipefail
if [ $# != 2 ]; then
	echo "usage: $0 FREE_PORT FREE_PORT" >&2
	exit 2
fi
: "${LEAT_DATABASE_URL:?set it as in docs/operations/deployment.md}"

token=$(bin/leat user create rehearsal --allow publish:rehearsal --token)
work=$(mktemp -d)
clean_up() {
	for job in $(jobs -rp); do kill "$job"; done
	wait
	rm -r "$work"
	bin/leat user delete rehearsal
	bin/leat channel delete rehearsal --force
}
trap clean_up EXIT
bin/leat channel declare rehearsal

brokers=() # process IDs, by port
start_broker() {
	bin/leat serve --listen "127.0.0.1:$1" --tls-cert data/leat.pem --tls-key data/leat.key --log-level warn &
	brokers[$1]=$!
	bin/leat ready --wait 1m --url "https://localhost:$1" >/dev/null
}
for port; do start_broker "$port"; done

# curl retries on errors, and the dedupId makes that idempotent.
publishers=()
for port; do
	curl -s --cacert data/leat.pem -H "Authorization: Bearer $token" --retry 60 --retry-all-errors --rate 50/s \
		-H 'Content-Type: text/plain' -d 'an order' "https://localhost:$port/v1/channels/rehearsal/messages?dedupId=$port-[1-500]" \
		>"$work/$port.responses" &
	publishers+=($!)
done

for port; do
	echo "restarting the broker on port $port"
	kill "${brokers[port]}"
	wait "${brokers[port]}"
	start_broker "$port"
done
wait "${publishers[@]}"

confirmed=$(($(cat "$work"/*.responses | grep -o '"messageId"' | wc -l)))
stored=$(bin/leat channel show rehearsal --field counts.ready)
echo "$confirmed messages were confirmed, and the queue holds $stored"
((confirmed == 1000 && stored == 1000))
