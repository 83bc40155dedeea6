package pgserver

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
)

// hbaTrustRulePattern matches the rules with which initdb lets every local user in over TCP.
var hbaTrustRulePattern = regexp.MustCompile(`(?m)^(host[ \t]+(?:all|replication)[ \t]+all[ \t]+(?:127\.0\.0\.1/32|::1/128)[ \t]+)trust\b`)

// adoptExternalCluster secures and configures a cluster that Leat did not initialize. pg_upgrade leaves one, because it copies no
// configuration files.
func (c *cluster) adoptExternalCluster(log *slog.Logger) error {
	confFile := filepath.Join(c.pgdata, "postgresql.conf")
	hbaFile := filepath.Join(c.pgdata, "pg_hba.conf")
	conf, err := os.ReadFile(confFile)
	if err != nil {
		return err
	}
	included := strings.Contains(string(conf), "leat.conf")
	if _, err := os.Stat(filepath.Join(c.pgdata, "leat.conf")); err == nil && included {
		return nil // already configured; keep the user's later edits
	}
	hba, err := os.ReadFile(hbaFile)
	if err != nil {
		return err
	}
	if hbaTrustRulePattern.Match(hba) {
		log.Warn("PostgreSQL trusted connections on the loopback port; they need a password from now on", "file", hbaFile)
	}
	if err := c.writeFile(hbaFile, hbaTrustRulePattern.ReplaceAllString(string(hba), "${1}scram-sha-256")); err != nil || included {
		return err
	}
	return c.writeFile(confFile, mainConf+string(conf))
}

// ensurePassword gives the superuser of an adopted cluster the password of the data folder, if it has none.
func (c *cluster) ensurePassword(ctx context.Context, conn *pgx.Conn) error {
	var alter string
	err := conn.QueryRow(ctx, `select coalesce(max(format('alter role %I password %L', rolname, $1::text)), '')
		from pg_authid where rolname = current_user and rolpassword is null and not pg_is_in_recovery()`, c.password).Scan(&alter)
	if err == nil && alter != "" {
		_, err = conn.Exec(ctx, alter)
	}
	return err
}
