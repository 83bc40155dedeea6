package cli

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
)

// Damage shows which files of an archive a command reads.
func TestLogSkipsArchiveFiles_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.Leat("channel", "declare", "keyed", "--mode", "fifo")
	for _, sql := range []string{
		`select leat.publish('keyed', 'x', 'k')`,
		`select leat.publish_batch('orders', array_agg('x'::text), array_agg('many-' || n)) from generate_series(1, 2100) n`, // too many for the manifest
		`select leat.nack('keyed', array(select receipt from leat.poll('keyed')), 'deadLetter')`,                             // has the key, but no arrival
	} {
		a.SQL(sql)
		a.Leat("archive", "--to", dir)
	}
	timeOf := func(flags ...string) string {
		return clitest.Value[api.Event](a.Process, append([]string{"log", "--limit", "1"}, flags...)...).At.Format(time.RFC3339Nano)
	}
	published, opened := timeOf("--key", "k"), timeOf("--kind", "circuit.opened")
	m, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	require.NoError(t, os.Truncate(filepath.Join(dir, m.Files[1].Name), 10))

	log := []string{"log", "--to", m.Files[2].To.String()}
	fromArchive := slices.Concat(log, []string{"--archive", dir})
	for _, flags := range [][]string{{"--key", "k"}, {"--since", opened}, {"--until", published}} {
		want := a.Leat(slices.Concat(log, flags)...)
		require.NotEmpty(t, want)
		require.Equal(t, want, a.Leat(slices.Concat(fromArchive, flags)...), flags)
	}
	for _, flags := range [][]string{{"--key", "many-7"}, {"--key", ""}, {"--since", published}, {"--until", opened}} {
		got := command(t.Context(), "", a.Args(slices.Concat(fromArchive, flags)...)...)
		require.NotZero(t, got.Code, flags)
		require.Contains(t, got.Errs, m.Files[1].Name, flags)
	}
}
