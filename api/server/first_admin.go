package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/safefile"
	"leat/eventstore/spec"
)

// firstAdminName is the name of the first administrator.
const firstAdminName = "admin"

// prepareAccess reads users and tokens. If requests need credentials and there are no users, it makes an
// administrator.
func (b *broker) prepareAccess(ctx context.Context, config Config) error {
	if err := b.accessGuard.Refresh(ctx); err != nil {
		return err
	}
	switch {
	case b.accessGuard.HasUsers():
		return nil
	case b.accessGuard.Open():
		b.logger.Info("there are no users: every program of this machine may do everything; leat user create makes the first user")
		return nil
	}
	made, err := b.createAdmin(ctx, config.TokenFile)
	if err != nil {
		return fmt.Errorf("make the first administrator: %w", err)
	}
	if made {
		b.logger.Warn("there were no users: the user admin was created, and its token was written to a file", "file", config.TokenFile)
	}
	return b.accessGuard.Refresh(ctx)
}

// draftTokenFile writes text to a file with mode 0600, which can be renamed to the token file, and returns its name.
func draftTokenFile(file, text string) (string, error) {
	if info, err := os.Stat(file); err == nil && info.IsDir() {
		return "", fmt.Errorf("the token file %s is a directory", file)
	}
	if err := safefile.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return "", err
	}
	return safefile.Draft(file, safefile.Bytes([]byte(text)))
}

// createAdmin creates an administrator with a token. It writes the token to a temporary file first and renames that once
// the user exists, so that it does not overwrite the file of another broker that wins the race.
func (b *broker) createAdmin(ctx context.Context, file string) (made bool, err error) {
	secret := commands.NewSecret()
	draft, err := draftTokenFile(file, secret.Reveal()+"\n")
	if err != nil {
		return false, err
	}
	defer func() {
		if !made {
			err = errors.Join(err, os.Remove(draft))
		}
	}()
	if err := safefile.SyncDir(filepath.Dir(file)); err != nil { // after a crash, the draft is the only copy of the token
		return false, err
	}
	_, err = b.commands.CreateUser(ctx, "leat", commands.UserSpec{Name: firstAdminName, Role: spec.RoleAdmin, Token: &secret})
	if errors.Is(err, &domain.Error{Code: domain.UserConflict}) {
		return false, nil // another broker was faster
	}
	if err != nil {
		return false, err
	}
	return true, safefile.Rename(draft, file)
}
