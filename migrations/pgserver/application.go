package pgserver

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/pgsession"
)

// PostgreSQL's default search path begins with the schema that is named like the role, which here is Leat's own. A new
// database gets public first, and keeps leat for programs that leave the schema out. One that has been in use keeps its path:
// "create table if not exists" would otherwise hide an application's table in leat behind an empty one.
const applicationStepsSQL = `-- pgserver.applicationSteps
select concat_ws(';',
    case when to_regnamespace('leat') is null then 'alter role leat in database leat set search_path = public, leat' end,
    case when to_regrole($1::text) is null then
        format('create role %1$I login createdb; alter role %1$I set search_path = public', $1::text)
    end,
    case when to_regrole($1::text) is null or $3 then format('alter role %I password %L', $1::text, $2::text) end)`

// AdmitApplications creates the login of applications, whose tables go into the schema public. Call it before the first
// migration, after which migrations.ShareWithApplications gives the login its rights. It returns a URL in the form that every
// driver and ORM parses: the loopback port, with a password. The URL is kept in DataDir/application.url, which is as private as
// DataDir/password. If that file is missing, the password is replaced.
func (s *Server) AdmitApplications(ctx context.Context) (string, error) {
	file := s.cluster.applicationFile()
	password, known := storedPassword(file)
	if !known {
		password = rand.Text()
	}
	config, err := pgsession.Parse(s.URL())
	if err != nil {
		return "", err
	}
	conn, err := config.Connect(ctx, "leat start")
	if err != nil {
		return "", err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if err := runApplicationSteps(ctx, conn, password, !known); err != nil {
		return "", fmt.Errorf("set up the role %s: %w", pgsession.ApplicationRole, err)
	}
	address := url.URL{
		Scheme: "postgresql", User: url.UserPassword(pgsession.ApplicationRole, password), Host: net.JoinHostPort("127.0.0.1", strconv.Itoa(s.port)),
		Path: "/" + superuserName,
	}
	return address.String(), s.cluster.writeFile(file, address.String()+"\n")
}

func storedPassword(file string) (password string, found bool) {
	text, _ := os.ReadFile(file) // a file that cannot be read is replaced
	address, err := url.Parse(strings.TrimSpace(string(text)))
	if err != nil {
		return "", false
	}
	password, _ = address.User.Password()
	return password, password != ""
}

// runApplicationSteps writes only what is missing, so that a server with a full disk can start.
func runApplicationSteps(ctx context.Context, conn *pgx.Conn, password string, isNewPassword bool) error {
	verifier, err := scramVerifier(password)
	if err != nil {
		return err
	}
	var steps string
	if err := conn.QueryRow(ctx, applicationStepsSQL, pgsession.ApplicationRole, verifier, isNewPassword).Scan(&steps); err != nil {
		return err
	}
	_, err = conn.Exec(ctx, steps)
	return err
}

// scramVerifier returns a password in the form that PostgreSQL stores (RFC 5802). The password itself must not be sent,
// because the server may log the statement, and its log goes into the broker's.
func scramVerifier(password string) (string, error) {
	const iterations = 4096
	salt := []byte(rand.Text())
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	if err != nil {
		return "", err
	}
	key := func(name string) []byte {
		mac := hmac.New(sha256.New, salted)
		mac.Write([]byte(name))
		return mac.Sum(nil)
	}
	storedKey := sha256.Sum256(key("Client Key"))
	encode := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, encode(salt), encode(storedKey[:]), encode(key("Server Key"))), nil
}
