package pgsession

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgservicefile"
	"github.com/jackc/pgx/v5/pgconn"
)

// tlsVariables has the parameters that say how a connection is protected, each with the environment variable that Leat reads
// for it. None of them is a secret. hostaddr belongs here, because it lets the host be a name that only a certificate has.
var tlsVariables = map[string]string{
	"sslmode": "PGSSLMODE", "sslrootcert": "PGSSLROOTCERT", "sslcert": "PGSSLCERT", "sslkey": "PGSSLKEY", "sslcertmode": "PGSSLCERTMODE",
	"sslsni": "PGSSLSNI", "sslnegotiation": "PGSSLNEGOTIATION", "channel_binding": "PGCHANNELBINDING", "require_auth": "PGREQUIREAUTH",
	"ssl_min_protocol_version": "PGSSLMINPROTOCOLVERSION", "ssl_max_protocol_version": "PGSSLMAXPROTOCOLVERSION", "hostaddr": "",
}

var (
	tlsParameterPattern = regexp.MustCompile(`(^|[?&\s'])((?:service|servicefile|` + strings.Join(slices.Sorted(maps.Keys(tlsVariables)), "|") + `)\s*=)`)
	jdbcTLSPattern      = regexp.MustCompile(`([?&])ssl=true\b`)
)

// readTLSParameters returns those of tlsVariables that a normalized connection string, its service or the environment sets.
func readTLSParameters(url string) map[string]string {
	// pgx reveals only the parameters that it does not know, so rename these. It must then not load the files of the environment instead.
	url = tlsParameterPattern.ReplaceAllString(jdbcTLSPattern.ReplaceAllString(url, "${1}sslmode=require"), "${1}leat.$2")
	url = strings.TrimSpace(withParameter(strings.TrimRight(url, "?&"), "sslmode=disable"))
	renamed, err := pgconn.ParseConfig(withParameter(url, "sslrootcert="))
	if err != nil {
		return nil
	}
	var service map[string]string
	setting := func(name, variable string) string { // in libpq's order of precedence
		if value, found := renamed.RuntimeParams["leat."+name]; found {
			return value
		}
		return cmp.Or(service[name], os.Getenv(variable))
	}
	if file, err := pgservicefile.ReadServicefile(cmp.Or(setting("servicefile", "PGSERVICEFILE"), homeFile(".pg_service.conf"))); err == nil {
		if found, err := file.GetService(setting("service", "PGSERVICE")); err == nil {
			service = found.Settings
		}
	}
	given := map[string]string{}
	for name, variable := range tlsVariables {
		if value := setting(name, variable); value != "" {
			given[name] = value
		}
	}
	return given
}

// homeFile returns the path of one of libpq's default files.
func homeFile(name string) string {
	home, _ := os.UserHomeDir() // without one, there are no default files
	return filepath.Join(home, name)
}

// TLSParameters returns the parameters with which another program on this machine protects its connection as Leat does,
// wherever they were set. They hold no secret, and name files by their absolute paths.
func (c *Config) TLSParameters() map[string]string {
	given := maps.Clone(c.initialCredentials.tlsParameters)
	if mode := given["sslmode"]; given["sslrootcert"] == "" && (mode == "require" || strings.HasPrefix(mode, "verify")) && c.initialCredentials.server.RootCAs != nil {
		given["sslrootcert"] = homeFile(".postgresql/root.crt")
	}
	if given["sslmode"] == "verify-full" && given["sslrootcert"] == "" { // Leat then trusts the system's CAs, and libpq has to be told so
		given["sslrootcert"] = "system"
	}
	for name, value := range given {
		switch {
		case credentialsPattern.MatchString(value): // a wrong separator has put the password here
			delete(given, name)
		case name == "sslcert", name == "sslkey", name == "sslrootcert" && value != "system":
			if path, err := filepath.Abs(value); err == nil {
				given[name] = path
			}
		}
	}
	return given
}
