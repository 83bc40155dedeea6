package pgserver

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/pgsession"
)

// applicationRole is the login of applications. It acts as the superuser, so that both own the same tables, but Leat's
// schemas are not in its search path.
const applicationRole = "leat_application"

// PostgreSQL's default search path begins with the schema that is named like the role, which here is Leat's own. A database
// that has been in use keeps that path, because an application's tables may be in that schema.
const applicationStepsSQL = `-- pgserver.applicationSteps
select concat_ws(';',
    case when to_regnamespace('leat') is null then 'alter role leat set search_path = public' end,
    case when to_regrole($1::text) is null then
        format('create role %1$I login in role leat; alter role %1$I set role = leat; alter role %1$I set search_path = public', $1::text)
    end,
    case when to_regrole($1::text) is null or $3 then format('alter role %I password %L', $1::text, $2::text) end)`

// AdmitApplications prepares the database for an application's own tables, which then go into the schema public. Call it
// before the first migration. It returns a URL in the form that every driver and ORM parses: the loopback port, with a
// password. The URL is kept in DataDir/application.url, which is as private as DataDir/password. If that file is
// missing, the password is replaced.
func (s *Server) AdmitApplications(ctx context.Context) (string, error) {
	file := filepath.Join(s.cluster.dir, "application.url")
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
		return "", fmt.Errorf("set up the role %s: %w", applicationRole, err)
	}
	address := url.URL{
		Scheme: "postgresql", User: url.UserPassword(applicationRole, password), Host: net.JoinHostPort("127.0.0.1", strconv.Itoa(s.port)),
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
	var steps string
	if err := conn.QueryRow(ctx, applicationStepsSQL, applicationRole, password, isNewPassword).Scan(&steps); err != nil {
		return err
	}
	_, err := conn.Exec(ctx, steps)
	return err
}
