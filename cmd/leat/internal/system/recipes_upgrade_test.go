package system

import (
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// The four steps of upgrade.md, on the installation of deployment.md, whose brokers do not own the schema.
func TestRecipeNewReleaseWithOwnerRole(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("prometheus"); err != nil {
		dbtest.Missing(t, "there is no Prometheus: .ci/prometheus installs it")
	}
	o := newOperator(t)
	o.export("LAST=" + lastRelease(t))
	o.run(`mkdir -p local/bin; cp "$LAST/leat" local/bin; cp "$LAST/docs/monitoring/alerts.yml" .`)
	o.deploy("local/bin/leat")
	database := "LEAT_DATABASE_URL=" + o.run(`echo "postgres://team:second-secret@$SERVER/team"`)
	const serve = "local/bin/leat serve --signing-key data/signing.key"
	old := o.serve("env " + database + " " + serve)
	o.openShop()
	o.run("leat user create prometheus --token >prometheus.token")
	prometheus := o.startPrometheus(old)

	o.run(recipe(t, "backup.md", "DATABASE=$OWNER"))

	unpack, _, _ := strings.Cut(recipe(t, "install.md", "systemctl restart"), "\n")
	o.run("tar -ch ./bin/leat | gzip -1 >" + unpack[strings.LastIndex(unpack, " "):])
	o.run(strings.NewReplacer("sudo ", "", "/usr/local", "local").Replace(unpack) + "; cmp bin/leat local/bin/leat")
	o.run("LEAT_DATABASE_URL=$OWNER " + recipe(t, "upgrade.md", "--dry-run"))
	o.trade() // the old broker still serves

	o.run("LEAT_DATABASE_URL=$OWNER leat migrate")
	old.Stop(syscall.SIGTERM)
	o.export(database) // from now on, leat verify reads the database itself, which needs this release's schema
	broker := o.serve(serve)
	o.trade()
	o.run("leat archive --to nightly; leat verify --archive nightly")

	rules := clitest.ReadFile(t, "../../../../docs/monitoring/alerts.yml")
	clitest.WriteFile(t, o.path("alerts.yml"), rules)
	o.run("leat user alter prometheus --role monitor")
	o.writeScrapeConfig(broker)
	o.run("curl -fsS -X POST " + prometheus + "/-/reload")
	o.awaitOutput("curl -fsS "+prometheus+"/api/v1/query -d query=up==1", strings.TrimPrefix(broker.URL, "http://"))
	require.Equal(t, strings.Count(rules, "- alert:"), strings.Count(o.run("curl -fsS "+prometheus+"/api/v1/rules?type=alert"), `"health":"ok"`))
}

func (o *operator) writeScrapeConfig(broker *process) {
	clitest.WriteFile(o.T, o.path("prometheus.yml"), `global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: leat
    authorization: {credentials_file: prometheus.token}
    static_configs: [{targets: ["`+strings.TrimPrefix(broker.URL, "http://")+`"]}]
`)
}

// startPrometheus returns the address of a Prometheus that scrapes the broker.
func (o *operator) startPrometheus(broker *process) string {
	o.Helper()
	o.writeScrapeConfig(broker)
	p := o.start("prometheus --storage.tsdb.path metrics --config.file prometheus.yml --web.listen-address 127.0.0.1:0 --web.enable-lifecycle")
	listening := regexp.MustCompile(`address=(127\.0\.0\.1:[1-9]\d*)`)
	require.Eventually(o, func() bool { return listening.MatchString(p.Log()) }, timeout, 50*time.Millisecond, "%s", sight(p.Log))
	address := listening.FindStringSubmatch(p.Log())[1]
	o.awaitOutput("curl -fsS "+address+"/-/ready", "Ready")
	return address
}
