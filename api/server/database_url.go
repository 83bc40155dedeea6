package server

import (
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore/pgsession"
)

// withoutSecrets returns a database URL for display, with only the user, hosts and database, because other parameters
// may be secret. Given the password, psql can connect to it.
func withoutSecrets(database string) string {
	parsed, err := pgsession.Parse(database)
	if err != nil {
		return "" // not expected: the broker could not have connected with an invalid URL
	}
	config := parsed.Pool.ConnConfig
	address := url.URL{Scheme: "postgres", User: url.User(config.User), Path: "/" + config.Database}
	port := strconv.Itoa(int(config.Port))
	if strings.HasPrefix(config.Host, "/") { // the folder of a Unix socket
		address.RawQuery = url.Values{"host": {config.Host}, "port": {port}}.Encode()
		return address.String()
	}
	hosts := []string{net.JoinHostPort(config.Host, port)}
	for _, fallback := range config.Fallbacks {
		hosts = append(hosts, net.JoinHostPort(fallback.Host, strconv.Itoa(int(fallback.Port))))
	}
	address.Host = strings.Join(slices.Compact(hosts), ",")
	return address.String()
}
