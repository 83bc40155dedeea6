package pgsession

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// unsupportedParameters are libpq's parameters that ask for a protection or a login that Leat does not have, each with its
// environment variable.
var unsupportedParameters = map[string]string{
	"gssencmode": "PGGSSENCMODE", "requirepeer": "PGREQUIREPEER", "requiressl": "PGREQUIRESSL", "sslcrl": "PGSSLCRL", "sslcrldir": "PGSSLCRLDIR",
	"oauth_client_id": "", "oauth_client_secret": "", "oauth_issuer": "", "oauth_scope": "", "scram_client_key": "", "scram_server_key": "",
}

// isDemand reports whether the value of an unsupported parameter asks for something.
func isDemand(value string) bool {
	return !slices.Contains([]string{"", "0", "disable", "prefer"}, value)
}

// libpqParameters are the parameters of a URL that pgx does not know. It would send them to the server, which refuses the
// connection, so Leat takes out those that libpq handles itself.
type libpqParameters map[string]string

func (p libpqParameters) take(name string) string {
	defer delete(p, name)
	return p[name]
}

// takeOrGetenv is take for a parameter whose default is an environment variable. source names the one that has the value.
func (p libpqParameters) takeOrGetenv(name, variable string) (value, source string) {
	if _, given := p[name]; given {
		return p.take(name), "the parameter " + name
	}
	return os.Getenv(variable), "the environment variable " + variable
}

// applyLibpqParameters honors, ignores or refuses each of libpq's parameters that pgx does not know.
func (c *Config) applyLibpqParameters(config *pgconn.Config) error {
	p := libpqParameters(config.RuntimeParams)
	for _, withoutEffect := range []string{"fallback_application_name", "gssdelegation", "gsslib", "sslcompression", "sslkeylogfile"} {
		delete(p, withoutEffect)
	}
	for name, variable := range unsupportedParameters {
		if value, source := p.takeOrGetenv(name, variable); isDemand(value) {
			return fmt.Errorf("%s is not supported: remove it, and protect the connection with sslmode=verify-full", source)
		}
	}
	balance := p.take("load_balance_hosts")
	if c.balancesHosts = balance == "random"; !c.balancesHosts && balance != "" && balance != "disable" {
		return errors.New("load_balance_hosts must be disable or random")
	}
	return errors.Join(c.applyTCPParameters(p, config), p.applyTLSVersions(config), p.applyHostAddresses(config))
}

// applyTCPParameters configures Leat's end of the connections, and notes the same values for the server's end.
func (c *Config) applyTCPParameters(p libpqParameters, config *pgconn.Config) error {
	c.serverTCP = p.takeServerTCPSettings()
	numbers := map[string]int{"keepalives": 1, "keepalives_idle": 0, "keepalives_interval": 0, "keepalives_count": 0}
	for name, otherwise := range numbers {
		n, err := strconv.Atoi(cmp.Or(p.take(name), strconv.Itoa(otherwise)))
		if err != nil {
			return fmt.Errorf("%s must be a whole number", name)
		}
		numbers[name] = max(n, 0)
		if setting := "tcp_" + name; n > 0 && slices.Contains(serverTCPSettings, setting) {
			c.serverTCP[setting] = cmp.Or(c.serverTCP[setting], strconv.Itoa(n))
		}
	}
	keep := net.KeepAliveConfig{
		Enable:   numbers["keepalives"] != 0,
		Idle:     cmp.Or(time.Duration(numbers["keepalives_idle"])*time.Second, defaultKeepAlive.Idle),
		Interval: cmp.Or(time.Duration(numbers["keepalives_interval"])*time.Second, defaultKeepAlive.Interval),
		Count:    cmp.Or(numbers["keepalives_count"], defaultKeepAlive.Count),
	}
	milliseconds, _ := strconv.Atoi(c.serverTCP["tcp_user_timeout"]) // 0 for a value with a unit, which only the server understands
	config.DialFunc = newDialer(config.ConnectTimeout, keep, cmp.Or(time.Duration(max(milliseconds, 0))*time.Millisecond, deadHostTimeout))
	return nil
}

func (p libpqParameters) applyTLSVersions(config *pgconn.Config) error {
	versions := map[string]uint16{"": 0, "tlsv1": tls.VersionTLS10, "tlsv1.1": tls.VersionTLS11, "tlsv1.2": tls.VersionTLS12, "tlsv1.3": tls.VersionTLS13}
	version := func(name, variable string) (uint16, error) {
		value, source := p.takeOrGetenv(name, variable)
		number, known := versions[strings.ToLower(value)]
		if !known {
			return 0, fmt.Errorf("%s must be TLSv1, TLSv1.1, TLSv1.2 or TLSv1.3", source)
		}
		return number, nil
	}
	lowest, badLowest := version("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION")
	highest, badHighest := version("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION")
	if err := errors.Join(badLowest, badHighest); err != nil {
		return err
	}
	for _, secure := range tlsConfigs(config) {
		secure.MinVersion, secure.MaxVersion = lowest, highest
	}
	return nil
}

// applyHostAddresses makes hostaddr replace the DNS lookup. The host's name is still used for TLS and the password file.
func (p libpqParameters) applyHostAddresses(config *pgconn.Config) error {
	list := p.take("hostaddr")
	if list == "" {
		return nil
	}
	addresses := strings.Split(list, ",")
	hosts := endpoints(config)
	byHost := map[string][]string{}
	for i, address := range addresses {
		if len(addresses) != len(hosts) || strings.HasPrefix(hosts[i].host, "/") || net.ParseIP(address) == nil {
			return errors.New("hostaddr must have one IP address for each host name")
		}
		byHost[hosts[i].host] = append(byHost[hosts[i].host], address)
	}
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) { return byHost[host], nil }
	return nil
}
