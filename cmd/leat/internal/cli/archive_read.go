package cli

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	httpapi "leat/api/http"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
)

// withBrokerOrArchive is like withBroker, for commands that also accept --archive. With that flag, the API's handlers serve the
// archive in this process, so the command cannot tell it from a broker.
func (c *cli) withBrokerOrArchive(cmd *cobra.Command, do func(c *call) error) func(*cobra.Command, []string) error {
	location := cmd.Flags().String("archive", "", "read this archive, a directory or s3://bucket/prefix, without a broker")
	do = skipDamagedFiles(do)
	return func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("archive") {
			return c.withBroker(do)(cmd, args)
		}
		reader, err := openArchiveReader(cmd, *location, (*archive.Reader).Pin)
		if err != nil {
			return err
		}
		defer showStatusLine(cmd)()
		pipes := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
		server := &http.Server{Handler: httpapi.OfArchive(reader, slog.New(slog.DiscardHandler)), ReadHeaderTimeout: time.Minute}
		go func() { _ = server.Serve(pipes) }() // server.Close stops it
		defer server.Close()
		transport := &http.Transport{DialContext: pipes.dial, DisableCompression: true}
		defer transport.CloseIdleConnections()
		broker, err := client.New("http://localhost", client.Options{HTTP: &http.Client{Transport: transport}})
		if err != nil {
			return err
		}
		call := &call{printer: c.printer(cmd), cmd: cmd, args: args, broker: broker}
		if err := call.resolveRelativeTimes(); err != nil {
			return err
		}
		return do(call)
	}
}

// skipDamagedFiles makes a command go on without the damaged files of an archive, and then fail with archive_damaged. That
// replaces its own verdict, such as "no message was found", which those files might have changed.
func skipDamagedFiles(do func(c *call) error) func(c *call) error {
	return func(c *call) error {
		var details []string
		c.broker = c.broker.SkipDamaged(func(p *api.Problem) {
			if !slices.Contains(details, p.Detail) {
				details = append(details, p.Detail)
			}
		})
		err := do(c)
		if len(details) == 0 || c.ctx().Err() != nil {
			return err
		}
		if err != nil && exitCode(err) != exitNoResult {
			c.cmd.PrintErrln("leat: without the damaged files:", terminalSafe(err.Error()))
		}
		return api.NewProblem(domain.ArchiveDamaged, strings.Join(details, " ")+" The result leaves out what happened there.")
	}
}

func openArchiveReader(cmd *cobra.Command, location string, check func(*archive.Reader, context.Context) error) (*archive.Reader, error) {
	if location == "" {
		return nil, usageErrorf(cmd, "--archive needs a directory or s3://bucket/prefix")
	}
	reader, err := archive.NewReader(cmd.Context(), location)
	if err != nil {
		return nil, err
	}
	return reader, check(reader, cmd.Context())
}

func (c *call) indexArchive(location string) error {
	if c.cmd.Flags().Changed("format") {
		return usageErrorf(c.cmd, "--index takes no --format: it writes no events")
	}
	show, hide := showProgressBar("indexing")
	manifest, added, err := archive.AddIndexes(c.ctx(), location, func(done, end domain.Position) { show(int64(done), int64(end)) })
	hide()
	if err != nil {
		return withInterruptionNote(err, pluralize(added, "file")+" indexed", "run the command again for the others")
	}
	return c.show(manifest, func(t *table) { t.row(fmt.Sprintf("indexed %d of %d files", added, len(manifest.Files))) })
}

func (c *call) repairArchive(location string) error {
	done := showSpinner("checking files")
	manifest, repaired, err := archive.Repair(c.ctx(), c.brokerLog(), location)
	done()
	if err != nil && !isArchiveDamaged(err) {
		return withInterruptionNote(err, pluralize(repaired, "file")+" repaired", "run the command again to check the others")
	}
	return cmp.Or(c.show(manifest, func(t *table) { t.row(fmt.Sprintf("repaired %d of %d files", repaired, len(manifest.Files))) }), err)
}

// pipeListener accepts connections from this process only. A port would show the archive to all users of the machine.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l *pipeListener) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case l.conns <- theirs:
		return ours, nil
	case <-l.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close is called once, by http.Server.
func (l *pipeListener) Close() error {
	close(l.closed)
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.UnixAddr{Net: "pipe"} }
