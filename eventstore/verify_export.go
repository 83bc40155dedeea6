package eventstore

import (
	"context"
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// ExportFunc writes the events of a page of the chain, one per line, and verifies them in the same read. It returns their
// Merkle tree segments, whose salts fit the lines even if an erasure runs meanwhile. After a fault or an error, the lines
// have to be discarded.
type ExportFunc func(ctx context.Context, w io.Writer) ([]tree.Stored, []domain.ChainFault, error)

// PlanExport is VerifyChain in two steps, for package archive. It checks only the seals of the next page, and leaves its events
// to the returned function. That is nil for a page of events that retention has kept, which is verified at once.
func (s *Store) PlanExport(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, ExportFunc, error) {
	var groups [][]domain.Seal
	page, err := s.checkPage(ctx, after, func(tx pgx.Tx, p *chainCheck) error {
		kept, err := p.checkBegin(ctx, tx)
		if err != nil {
			return err
		}
		if kept != nil {
			return p.verifyKeptEvents(ctx, tx, kept)
		}
		groups, err = p.planSeals(ctx, tx, endOfLog)
		return err
	})
	if err != nil || len(groups) == 0 {
		return page, nil, err
	}
	for _, seals := range groups {
		for i := range seals {
			page.Events += seals[i].Events
			page.Bytes += seals[i].Bytes
		}
	}
	return page, func(ctx context.Context, w io.Writer) ([]tree.Stored, []domain.ChainFault, error) {
		return s.export(ctx, w, groups)
	}, nil
}

// export reads each group of seals in a transaction of its own, because an old snapshot slows the queues down.
func (s *Store) export(ctx context.Context, w io.Writer, groups [][]domain.Seal) ([]tree.Stored, []domain.ChainFault, error) {
	if err := s.signCheckpoint(ctx); err != nil {
		return nil, nil, err
	}
	x := exporter{to: w}
	for _, seals := range groups {
		err := s.withScanLock(ctx, func(tx pgx.Tx) error { return x.copySeals(ctx, tx, seals) })
		if x.writeErr != nil { // this is no failure of the database
			return nil, nil, x.writeErr
		}
		if err != nil {
			return nil, nil, fmt.Errorf("verify and copy the log: %w", FromPg(err))
		}
	}
	return x.segments, x.check.Faults, nil
}

const (
	exportBufferBytes = 64 << 10
	// exportStallTimeout ends the transaction of an export whose file system hangs, so that it cannot hold back vacuum.
	exportStallTimeout = time.Minute
)

// exporter is the state of an ExportFunc.
type exporter struct {
	to       io.Writer
	writeErr error
	lines    []byte
	event    rowEvent
	check    chainCheck
	segments []tree.Stored
}

func (x *exporter) copySeals(ctx context.Context, tx pgx.Tx, seals []domain.Seal) error {
	after, to := seals[0].From-1, seals[len(seals)-1].To
	segments, err := queryStoredSegments(ctx, tx, segmentsSQL, after, to, true, nil)
	if err != nil {
		return err
	}
	x.segments = append(x.segments, segments...)
	names := map[domain.ChannelID]string{}
	if len(segments) < len(seals) { // the seals of earlier releases have no segment
		if names, err = channelNames(ctx, tx, after, to, nil); err != nil {
			return err
		}
	}
	for i := range segments {
		maps.Copy(names, segments[i].Channels)
	}
	_, err = x.check.verifyAndVisit(ctx, tx, blocksOf(seals), func(row [][]byte) error {
		x.lines = x.event.appendLine(x.lines, row, names)
		if len(x.lines) < exportBufferBytes {
			return nil
		}
		return x.flush(tx)
	})
	if err != nil {
		return err
	}
	if err := x.check.verifyRoots(ctx, tx, seals); err != nil {
		return err
	}
	return x.flush(tx)
}

func (x *exporter) flush(tx pgx.Tx) error {
	socket := tx.Conn().PgConn().Conn()
	stalled := time.AfterFunc(exportStallTimeout, func() { _ = socket.Close() }) // the next read reports it
	defer stalled.Stop()
	_, x.writeErr = x.to.Write(x.lines)
	x.lines = x.lines[:0]
	return x.writeErr
}
