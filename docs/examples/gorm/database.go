package main

import (
	"context"
	"database/sql"
	"net"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

// dialer makes connections that fail after about 30 s if the database's host vanishes. pgx has no URL parameters for that.
var dialer = net.Dialer{
	Timeout:         10 * time.Second,
	KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 4},
}

// connect returns a pool. Each new connection reads the password file again, so the password can be rotated.
func connect(url string) *sql.DB {
	return stdlib.OpenDB(pgx.ConnConfig{}, stdlib.OptionBeforeConnect(func(_ context.Context, config *pgx.ConnConfig) error {
		parsed, err := pgx.ParseConfig(url)
		if err != nil {
			return err
		}
		*config = *parsed
		config.DialFunc = dialer.DialContext
		return nil
	}))
}
