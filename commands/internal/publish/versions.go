package publish

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
)

const maxExpectedVersions = 1000

// notVersionedError refuses an expected version in a channel that has no versions.
func notVersionedError(index int, field string) domain.Error {
	return domain.Error{
		Code: domain.InvalidField, Subcode: domain.SubcodeNotVersioned, Index: index, Field: field,
		Message: "needs a stream with the policy versioned",
	}
}

// checkExpectedVersions validates the ExpectedVersions of a request, and returns them as JSON, or "" if there are none.
func checkExpectedVersions(f *check.Faults, ch core.Channel, req PublishRequest) string {
	switch {
	case len(req.ExpectedVersions) == 0:
		return ""
	case !ch.Stream:
		f.Append(notVersionedError(-1, "expectedVersions"))
	case req.Partial:
		f.Invalid(-1, "expectedVersions", "cannot be given with partial")
	case len(req.ExpectedVersions) > maxExpectedVersions:
		f.Invalid(-1, "expectedVersions", "must have at most %d keys", maxExpectedVersions)
		return ""
	}
	for key, version := range req.ExpectedVersions {
		f.Key(-1, "expectedVersions", key)
		if version < 0 {
			f.Invalid(-1, "expectedVersions", "must not be negative")
		}
	}
	text, _ := json.Marshal(req.ExpectedVersions) // strings and integers always have a JSON form
	return string(text)
}

// checkExpectations validates the version and the basis that message i expects of its key.
func (m *Message) checkExpectations(f *check.Faults, i int) {
	switch {
	case m.ExpectedVersion != nil && *m.ExpectedVersion < 0:
		f.Invalid(i, "expectedVersion", "must not be negative")
	case m.ExpectedBasis == "":
	case m.ExpectedVersion == nil:
		f.Invalid(i, "expectedBasis", "needs expectedVersion")
	case domain.ParseBasis(m.ExpectedBasis) == nil:
		f.Invalid(i, "expectedBasis", "must be the basis of an earlier response")
	}
}

// basisArray returns the basis that the write has to check as the text of an SQL array, or "". That of a snapshot is followed by
// the snapshot's version; see leat_core.is_outdated_snapshot.
func (m *Message) basisArray() string {
	if m.ExpectedBasis != "" {
		b := domain.ParseBasis(m.ExpectedBasis)
		return fmt.Sprintf("{%d,%d,%d,%d}", b[0], b[1], b[2], b[3])
	}
	if s, ok := m.snapshot(); ok {
		return fmt.Sprintf("{%d,%d,%d,%d,%d}", s.Basis[0], s.Basis[1], s.Basis[2], s.Basis[3], s.Version)
	}
	return ""
}

// snapshot reads a snapshot that is stored with an expected version, as those of the clients are. It parses only a payload that
// may have the member basis, or Basis.
func (m *Message) snapshot() (_ erasure.Snapshot, ok bool) {
	if m.ExpectedVersion == nil || !bytes.Contains(m.Payload, []byte(`asis"`)) {
		return erasure.Snapshot{}, false
	}
	return erasure.ParseSnapshot(m.Payload)
}

// conflictError returns the version conflict of message i. If the key is at the expected version, the basis has caused it.
func (m *Message) conflictError(i int, key string, version int64) domain.Error {
	e := versionConflictError(i, key, version)
	if m.ExpectedVersion == nil || key != m.RoutingKey || version != *m.ExpectedVersion {
		return e
	}
	if m.ExpectedBasis != "" {
		e.Field = "expectedBasis"
		e.Message = fmt.Sprintf("is outdated: the history of the key %q may have changed since it was loaded", key)
	} else if _, ok := m.snapshot(); ok {
		e.Message = fmt.Sprintf("The snapshot of the key %q may contain an erased event. Load the key again, and make a new one.", key)
	}
	return e
}

// versionConflictError returns the error of message i, whose request expected another version of a key.
func versionConflictError(i int, key string, version int64) domain.Error {
	return domain.Error{
		Code: domain.VersionConflict, Index: i, Current: &domain.KeyVersion{RoutingKey: key, Version: version},
		Message: fmt.Sprintf("The key %q is at version %d, not at the expected one.", key, version),
	}
}

const findVersionConflictSQL = `-- commands.findVersionConflict
select c.key, coalesce(c.version, 0) from leat_core.changed_key($1, $2, $3) c`

// checkVersionsOnly runs a request that has ExpectedVersions but no messages. If hold is true, the versions stay locked until
// db's transaction ends.
func (p *submission) checkVersionsOnly(ctx context.Context, db stmt.Querier, hold bool) (PublishResult, error) {
	var (
		key     *string
		version int64
	)
	if err := stmt.QueryRow(ctx, db, findVersionConflictSQL, []any{p.channel.Name, p.expectedVersions, hold}, &key, &version); err != nil {
		return PublishResult{}, stmt.NotExecuted(err)
	}
	if key != nil {
		return PublishResult{}, new(versionConflictError(-1, *key, version))
	}
	return PublishResult{}, nil
}
