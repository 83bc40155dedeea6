package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"leat/eventstore/evidence"
)

const defaultSealInterval = time.Minute // how often new events are hashed and signed, if there is a signing key

// isNewInstallation reports whether a data folder has no database yet.
func isNewInstallation(data string) bool {
	_, err := os.Stat(filepath.Join(data, "pgdata", "PG_VERSION"))
	return errors.Is(err, fs.ErrNotExist)
}

// useDataDirSigningKey takes the signing key from the data folder, unless another one is set. With create, it
// makes one if there is none.
func (c *Config) useDataDirSigningKey(data string, create bool) error {
	if c.SigningKey != "" {
		return nil
	}
	path := filepath.Join(data, "signing.key")
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if !create {
			return nil
		}
		key, err := evidence.NewKey("leat")
		if err == nil {
			err = evidence.Keys{key}.Create(path)
		}
		if err != nil {
			return fmt.Errorf("create the signing key: %w", err)
		}
	}
	c.SigningKey = path
	return c.checkSigningKey()
}

// checkSigningKey reads the signing key, if there is one. With a key, sealing (periodic hashing and signing of the log) is on
// by default.
func (c *Config) checkSigningKey() error {
	if c.SigningKey == "" {
		return nil
	}
	if c.Seal == 0 && !c.NoSeal {
		c.Seal = defaultSealInterval
	}
	_, err := evidence.ReadKeys(c.SigningKey)
	return err
}

const signingStopped = "the log has signed checkpoints, but this broker has no signing key, and signs nothing"

// warnIfSigningStopped warns if a broker without a key serves a signed log, as after a move from the embedded server.
func (b *broker) warnIfSigningStopped(ctx context.Context) {
	if b.store.KeyFile != "" {
		return
	}
	if signed, _ := b.store.SignedTo(ctx); signed > 0 { // the doctor reports an error
		b.logger.Warn(signingStopped+": pass --signing-key; with --database-url, signing.key in --data is not read", "signedTo", signed)
	}
}

// checkLogSigning reports whether the log is signed, and how to enable signing. An unsigned log is not an error.
func (d *doctor) checkLogSigning(ctx context.Context) {
	signed, err := d.store.SignedTo(ctx)
	switch {
	case err != nil:
		d.fail("evidence", "", "the last checkpoint cannot be read: %v", err)
	case d.store.KeyFile != "":
		d.pass("evidence", "checkpoints are signed with %s; keep leat log checkpoint elsewhere", d.store.KeyFile)
	case signed > 0 && d.retentionConfig == nil:
		d.pass("evidence", "signed up to position %d", signed)
	case signed > 0:
		d.notice("evidence", "leat serve --signing-key FILE", "%s; the last signed position is %d", signingStopped, signed)
	default:
		d.pass("evidence", "not signed; for proofs, run leat signing-key create FILE, and leat serve --signing-key FILE")
	}
}
