package evidence

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
)

// restoredFromPrefix is the prefix of the optional checkpoint line that gives the log's name (C2SP origin) before the last
// restore.
const restoredFromPrefix = "restored-from "

// ErrUnknownKey is the error for a checkpoint that no trusted key has signed.
var ErrUnknownKey = errors.New("the checkpoint is not signed with this key")

// Checkpoint is the state of the log's Merkle tree.
type Checkpoint struct {
	Origin   string        `json:"origin"`                 // names the log; a restore begins a new one
	Size     int64         `json:"size"`                   // number of events
	Root     domain.Digest `json:"root"`                   // hash of the tree
	Previous string        `json:"restoredFrom,omitempty"` // the log's name before the last restore
}

// Sign returns the checkpoint as a signed note. Each key signs twice: under its own name, and under the log's name
// (Origin).
func (c Checkpoint) Sign(keys Keys) (string, error) {
	signers, err := keys.signers()
	if err == nil { // call WithOrigin only after the keys have been validated
		signers, err = keys.WithOrigin(c.Origin).signers()
	}
	if err != nil {
		return "", err
	}
	text := fmt.Sprintf("%s\n%d\n%s\n", c.Origin, c.Size, base64.StdEncoding.EncodeToString(c.Root[:]))
	if c.Previous != "" {
		text += restoredFromPrefix + c.Previous + "\n"
	}
	signed, err := note.Sign(&note.Note{Text: text}, signers...)
	return string(signed), err
}

// Open verifies the signature of a checkpoint, and parses it.
func (t *Trusted) Open(signed string) (Checkpoint, error) {
	signed = normalizeLineEnds(signed)
	_, err := note.Open([]byte(signed), t.verifiers)
	if _, unknown := errors.AsType[*note.UnverifiedNoteError](err); unknown {
		return Checkpoint{}, ErrUnknownKey
	}
	if err != nil {
		return Checkpoint{}, fmt.Errorf("the checkpoint was changed: %w", err)
	}
	return ParseCheckpoint(signed)
}

// normalizeLineEnds undoes what editors and shells do to line ends.
func normalizeLineEnds(text string) string {
	return strings.TrimSpace(strings.ReplaceAll(text, "\r\n", "\n")) + "\n"
}

// ParseCheckpoint parses a checkpoint without verifying its signature. That is enough for one that
// the caller has kept itself.
func ParseCheckpoint(signed string) (c Checkpoint, err error) {
	body, _, _ := strings.Cut(normalizeLineEnds(signed), "\n\n")
	lines := strings.Split(body, "\n")
	bad := errors.New("this is not a checkpoint: leat log checkpoint prints one")
	if len(lines) < 3 {
		return c, bad
	}
	root, err := base64.StdEncoding.DecodeString(lines[2])
	if err != nil || len(root) != len(c.Root) {
		return c, bad
	}
	c.Origin = lines[0]
	c.Root = domain.Digest(root)
	if c.Size, err = strconv.ParseInt(lines[1], 10, 62); err != nil || c.Size < 0 {
		return c, bad
	}
	for _, line := range lines[3:] {
		if origin, ours := strings.CutPrefix(line, restoredFromPrefix); ours {
			c.Previous = origin
		}
	}
	return c, nil
}

// Extends verifies a consistency proof: the log has only grown since an older checkpoint.
func (c Checkpoint) Extends(older Checkpoint, proof [][]byte) error {
	path, ok := hashesFromBytes(proof)
	switch {
	case older.Size == 0:
		return nil
	case ok && older.Size <= c.Size && tlog.CheckTree(path, c.Size, tlog.Hash(c.Root), older.Size, tlog.Hash(older.Root)) == nil:
		return nil
	}
	return c.Mismatch(older)
}

// Mismatch explains why this checkpoint may be inconsistent with an older one.
func (c Checkpoint) Mismatch(older Checkpoint) error {
	switch {
	case c.Previous == older.Origin:
		return fmt.Errorf("the log was restored from %s, and lacks some of the %d events of that checkpoint", older.Origin, older.Size)
	case c.Origin != older.Origin:
		return fmt.Errorf("the log %s does not continue the log %s", c.Origin, older.Origin)
	case c.Size < older.Size:
		return fmt.Errorf("there are %d events, but the given checkpoint has %d: events were removed, or that checkpoint is newer", c.Size, older.Size)
	}
	return fmt.Errorf("the first %d events have changed since the given checkpoint", older.Size)
}

func hashesFromBytes(list [][]byte) (hashes []tlog.Hash, ok bool) {
	for _, hash := range list {
		if len(hash) != tlog.HashSize {
			return nil, false
		}
		hashes = append(hashes, tlog.Hash(hash))
	}
	return hashes, true
}
