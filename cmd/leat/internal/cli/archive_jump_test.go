package cli

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// A run that fails before it saves the manifest leaves an unlisted file. The next run replaces a file that spans a jump of the
// positions, unless it has events that the jump has undone.
func TestArchiveReplacesAnUnlistedFileAcrossAJump_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	manifest := filepath.Join(dir, "manifest.json")
	jumpAfter := func(position string) {
		a.SQL(`select leat_core.append('log.advanced', null, 'test', '{}', jsonb_build_object('lastPosition', ` + position + `))`)
	}
	a.Leat("channel", "declare", "jobs")
	a.Leat("archive", "--to", dir)
	earlier := clitest.ReadFile(t, manifest)
	a.Leat("publish", "jobs", "1")
	jumpAfter(`setval('leat.position_seq', nextval('leat.position_seq') + 100) - 100`)
	id := a.Leat("publish", "jobs", "2", "--field", "messageId")
	a.Leat("archive", "--to", dir)

	clitest.WriteFile(t, manifest, earlier)
	a.Leat("archive", "--to", dir)
	a.verify(exitOK, "", "--archive", dir)

	clitest.WriteFile(t, manifest, earlier)
	a.SQL(`set session_replication_role = replica; -- a trigger forbids deletes in the log
		delete from leat.events where position >= ` + id + `;
		delete from leat.tree_segments where last_position >= ` + id)
	jumpAfter(id + " - 1")
	require.Contains(t, a.Exits(exitFailed, "", "archive", "--to", dir).Errs, "whose events the log does not have")
}
