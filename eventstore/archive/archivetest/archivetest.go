// Package archivetest lets tests look into an archive, and put it into states that no command of this release leaves behind.
// It is not public, and may change in any release.
//
// This package is not part of Leat's public API, and may change in any release.
package archivetest

import (
	"context"
	"errors"

	"leat/eventstore/archive"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
)

// Manifest reads the manifest of an archive, and checks that its files exist. Without a manifest, it returns one that lists no files.
func Manifest(location string) (archive.Manifest, error) {
	dir, err := storage.At(context.Background(), location)
	if err != nil {
		return archive.Manifest{}, err
	}
	m, err := layout.Open(dir)
	whole, failure := m.Whole(dir)
	err = errors.Join(err, failure)
	files := make([]archive.File, len(whole))
	for i, f := range whole {
		files[i] = archive.File(f)
	}
	return archive.Manifest{Format: m.Format, Files: files, Erased: m.Erased, Erasing: m.Erasing}, err
}

// EraseByReceipts erases in an archive as if it were closed, whoever owns it, and erases nothing in the log. It returns how many
// messages it has found, including those of an interrupted call.
func EraseByReceipts(ctx context.Context, log archive.ErasingLog, location string, selection archive.Selection) (found int, err error) {
	dir, m, _, err := layout.OpenDamaged(ctx, location)
	if err != nil {
		return 0, err
	}
	unlock, err := dir.Lock()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if _, err := writer.Sweep(ctx, &m, log, dir); err != nil {
		return 0, err
	}
	session := erase.Locked(&m, log, dir)
	defer session.Close()
	plan, err := erase.Plan(ctx, session.Reader, selection, false)
	if err != nil {
		return 0, err
	}
	ids := erase.Targets(plan)
	_, err = session.EraseClosed(ctx, log, ids, &selection)
	return len(ids), err
}
