package server

// This file makes an administrator's token for those who have access to the database.

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/commands"
	"leat/eventstore/pgsession"
	"leat/eventstore/safefile"
	"leat/eventstore/spec"
	"leat/migrations/pgserver"
	"leat/queries"
)

// RecoverAdmin returns a new token of the oldest enabled administrator, or of a new one if there is none. It uses
// config.DatabaseURL if set, or else the private PostgreSQL in config.Data, whether or not a broker runs it.
func RecoverAdmin(ctx context.Context, config Config) (token api.Token, err error) {
	config = config.withDefaults()
	grant := func(ctx context.Context, config Config, _ *pgserver.Server) error {
		pool, err := pgsession.Open(ctx, config.DatabaseURL)
		if err != nil {
			return err
		}
		defer pool.Close()
		if err := RequireSchema(ctx, pool); err != nil {
			return err
		}
		token, err = grantAdminToken(ctx, pool, commands.NewSecret(), "recovery")
		return err
	}
	if config.DatabaseURL == "" {
		if _, err := os.Stat(filepath.Join(config.Data, "pgdata")); errors.Is(err, fs.ErrNotExist) {
			return token, fmt.Errorf("there is no database in %s: give the broker's --data or --database-url", config.Data)
		}
	}
	err = withDatabase(ctx, config, grant)
	if _, running := errors.AsType[*pgserver.LockedError](err); running {
		if config.DatabaseURL, err = pgserver.RunningURL(config.Data); err == nil {
			err = grant(ctx, config, nil)
		}
	}
	return token, err
}

// WriteAdminToken writes a new token with this label to a file, and returns the name of its user: the oldest enabled
// administrator, or a new one if there is none. If the database has never had users, it does nothing and returns "".
func WriteAdminToken(ctx context.Context, pool *pgxpool.Pool, file, label string) (user string, err error) {
	if a, err := queries.New(pool).Access(ctx); err != nil || !a.HadUsers {
		return "", err
	}
	secret := commands.NewSecret()
	if err := writeNewToken(file, secret); err != nil {
		return "", fmt.Errorf("write the administrator's token; choose another file with --new-token-file: %w", err)
	}
	token, err := grantAdminToken(ctx, pool, secret, label)
	return token.User, err
}

// grantAdminToken makes the secret a token of the oldest enabled administrator. If there is none, it creates one under an unused
// name, because enabling or promoting a user would give that user's other credentials the same rights.
func grantAdminToken(ctx context.Context, pool *pgxpool.Pool, secret commands.Secret, label string) (token api.Token, err error) {
	users, err := queries.New(pool).Users(ctx)
	if err != nil {
		return token, err
	}
	slices.SortStableFunc(users, func(a, b queries.User) int { return a.CreatedAt.Compare(b.CreatedAt) })
	broker := commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)})
	token = api.Token{ID: secret.ID, Token: secret.Reveal()}
	if i := slices.IndexFunc(users, func(u queries.User) bool { return u.Role == spec.RoleAdmin && !u.Disabled }); i >= 0 {
		token.User = users[i].Name
		token.Label = label
		token.CreatedAt, _, err = broker.CreateToken(ctx, "leat", commands.TokenSpec{User: token.User, Secret: secret, Label: label})
	} else {
		token.User = unusedAdminName(users)
		token.CreatedAt, err = broker.CreateUser(ctx, "leat", commands.UserSpec{Name: token.User, Role: spec.RoleAdmin, Token: &secret})
	}
	if err != nil {
		return api.Token{}, err
	}
	token.CreatedAt = token.CreatedAt.UTC()
	return token, nil
}

func unusedAdminName(users []queries.User) string {
	name := firstAdminName
	for n := 2; slices.ContainsFunc(users, func(u queries.User) bool { return u.Name == name }); n++ {
		name = fmt.Sprintf("%s-%d", firstAdminName, n)
	}
	return name
}

// writeNewToken writes the token to a file. It renames an existing file instead of overwriting it, because that may
// hold another broker's token.
func writeNewToken(file string, secret commands.Secret) error {
	if err := safefile.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	if info, err := os.Lstat(file); err == nil && info.Mode().IsRegular() {
		if err := safefile.Rename(file, file+".before-"+secret.ID); err != nil {
			return err
		}
	}
	return safefile.Overwrite(file, safefile.Bytes([]byte(secret.Reveal()+"\n")))
}
