package pgserver

import (
	"context"
	"log/slog"
)

// StartOrphan runs a server without an owner, like a server whose owner has died.
func StartOrphan(ctx context.Context, dir string) (pid int, exited <-chan struct{}, err error) {
	c, err := inspectCluster(dir)
	if err != nil {
		return 0, nil, err
	}
	bin, err := findBinaries(ctx, "", c.pgdata, c.major)
	if err != nil {
		return 0, nil, err
	}
	c.socketDir = c.pgdata
	s := &Server{log: slog.New(slog.DiscardHandler), bin: bin, cluster: c, closing: make(chan struct{})}
	if s.port, err = freePort(ctx); err != nil {
		return 0, nil, err
	}
	if err := s.startChild(ctx, true); err != nil {
		return 0, nil, err
	}
	return s.PID(), s.child.exited, nil
}

// DefaultConf exports defaultConf.
var DefaultConf = defaultConf

// OrphanedSessionsIn exports orphanedSessionsIn.
var OrphanedSessionsIn = orphanedSessionsIn

// StopOrphanWithoutProc does what Start does about an orphan on systems other than Linux.
func StopOrphanWithoutProc(ctx context.Context, dir string) error {
	c, err := inspectCluster(dir)
	if err != nil {
		return err
	}
	s := &Server{log: slog.New(slog.DiscardHandler), cluster: c}
	return s.stopOrphan(ctx, listensInDir)
}
