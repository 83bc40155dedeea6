package pgsession

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/literal"
)

var (
	// postgresSchemePattern also matches the spellings of JDBC and SQLAlchemy.
	postgresSchemePattern = regexp.MustCompile(`(?i)^(jdbc:)?postgres(ql)?(\+\w+)?://`)
	keywordDSNPattern     = regexp.MustCompile(`^([\w.]+\s*=|$)`)
	settingNamePattern    = regexp.MustCompile(`^[A-Za-z_][\w.]*$`)
	credentialsPattern    = regexp.MustCompile(`(?i)://|(password|pwd)\s*=`)
	quotedTextPattern     = regexp.MustCompile(`(?s)".*"`)

	errMalformed = errors.New("expected postgres://user:password@host:port/database with special characters " +
		"percent-encoded, or keyword=value pairs separated by spaces")
)

// normalize returns a connection string in the spelling that pgx understands. For file:PATH, it reads the string from
// that file.
func normalize(url string) (string, error) {
	url = strings.TrimSpace(url)
	if path, inFile := strings.CutPrefix(url, "file:"); inFile {
		text, err := literal.ReadFile(path)
		if url = strings.TrimSpace(string(text)); err != nil || url == "" {
			return "", cmp.Or(err, errors.New(path+" is empty")) // an empty string would mean the default server
		}
	}
	if keywordDSNPattern.MatchString(url) {
		return url, nil
	}
	scheme := postgresSchemePattern.FindString(url)
	if scheme == "" {
		return "", errMalformed
	}
	// Reject an unescaped / in the password. Otherwise postgres://user:12/34@host/name would parse as host "user" and
	// database "34@host/name".
	rest := url[len(scheme):]
	address, _, _ := strings.Cut(rest, "?")
	if _, name, _ := strings.Cut(address, "/"); strings.Contains(name, "@") {
		return "", errors.New("there is an @ after the host: write / as %2F in a password, and @ as %40 in a name")
	}
	return "postgres://" + rest, nil
}

// withParameter appends name=value to a normalized connection string.
func withParameter(url, parameter string) string {
	switch {
	case keywordDSNPattern.MatchString(url):
		return url + " " + parameter
	case strings.Contains(url, "?"):
		return url + "&" + parameter
	}
	return url + "?" + parameter
}

// mayLeakPassword reports whether parsing a malformed URL may have put part of the password into a field that error messages
// show, such as the host.
func mayLeakPassword(config *pgconn.Config) bool {
	badHost := func(host string) bool {
		return credentialsPattern.MatchString(host) || !strings.HasPrefix(host, "/") && strings.ContainsAny(host, "@;=")
	}
	for name, value := range config.RuntimeParams {
		if !settingNamePattern.MatchString(name) || credentialsPattern.MatchString(value) {
			return true
		}
	}
	return credentialsPattern.MatchString(config.User) || credentialsPattern.MatchString(config.Database) || badHost(config.Host) ||
		slices.ContainsFunc(config.Fallbacks, func(f *pgconn.FallbackConfig) bool { return badHost(f.Host) })
}

// redact removes the connection string and its fragments from a parse error: pgx cannot find the password in a
// malformed one.
func redact(err error) error {
	parse, ok := errors.AsType[*pgconn.ParseConfigError](err)
	if !ok {
		return err
	}
	bare := *parse
	bare.ConnString = ""
	text := quotedTextPattern.ReplaceAllString(strings.TrimPrefix(bare.Error(), "cannot parse ``: "), "…")
	if credentialsPattern.MatchString(text) {
		return errMalformed
	}
	return errors.New(text)
}
