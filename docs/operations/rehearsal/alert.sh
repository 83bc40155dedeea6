#!/usr/bin/env bash
# Dead-letters a message, and waits until Prometheus raises an alert for it.
# It needs the brokers, the variables and the certificate of docs/operations/deployment.md.
set -euo pipefail
if [ $# != 3 ]; then
	echo "usage: $0 PROMETHEUS_PORT BROKER_PORT BROKER_PORT" >&2
	exit 2
fi
if ! command -v prometheus >/dev/null; then
	echo "$0 needs prometheus in the PATH" >&2
	exit 1
fi

token=$(bin/leat user create rehearsal --role monitor --token)
work=$(mktemp -d)
clean_up() {
	for job in $(jobs -rp); do kill "$job"; done
	wait
	rm -r "$work"
	bin/leat user delete rehearsal
	bin/leat channel delete rehearsal --force
}
trap clean_up EXIT

cat >"$work/prometheus.yml" <<END
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: ["$PWD/docs/monitoring/alerts.yml"]
scrape_configs:
  - job_name: leat
    scheme: https
    tls_config: {ca_file: "$PWD/data/leat.pem"}
    authorization: {credentials: "$token"}
    static_configs: [{targets: ["localhost:$2", "localhost:$3"]}]
END
prometheus --config.file "$work/prometheus.yml" --storage.tsdb.path "$work/metrics" --web.listen-address "127.0.0.1:$1" --log.level warn &

bin/leat channel declare rehearsal --max-deliveries 1
bin/leat publish rehearsal 'an order'
bin/leat consume rehearsal --count 1 --exec false

alert='ALERTS{alertname="LeatDeadLetters", queue="rehearsal", alertstate="firing"}'
until [[ $(curl -s "127.0.0.1:$1/api/v1/query" --data-urlencode "query=$alert") == *'"metric"'* ]]; do
	if ((SECONDS > 90)); then
		echo "Prometheus has raised no alert" >&2
		exit 1
	fi
	sleep 1
done
echo "Prometheus has raised LeatDeadLetters"
