package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/evidence"
)

func signingKeyCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "signing-key",
		Short: "Manage the file with the keys that sign checkpoints",
		Long: "Manage the file of leat serve --signing-key. Each key in it signs every checkpoint, and brokers notice\n" +
			"changes without a restart. Each command prints the public keys, newest first.",
	}
	add := func(use, short string, change func(path string) (evidence.Keys, error)) *cobra.Command {
		sub := &cobra.Command{Use: use + " <file>", Short: short, RunE: func(cmd *cobra.Command, args []string) error {
			keys, err := change(args[0])
			if err != nil {
				return err
			}
			return c.printer(cmd).printPublicKeys(keys.Public())
		}}
		cmd.AddCommand(sub)
		return sub
	}
	var name string
	add("create", "Create a key file", func(path string) (evidence.Keys, error) { return createSigningKey(path, name) }).
		Flags().StringVar(&name, "name", "leat", "name of the key, such as leat.example.com; the origin of a new log begins with it")
	add("show", "Print the public keys of a key file", evidence.ReadKeys)
	add("rotate", "Add a new key; the old ones keep signing until they are retired", rotateSigningKey)
	add("retire", "Remove all keys but the newest", func(path string) (evidence.Keys, error) {
		keys, err := evidence.ReadKeys(path)
		if err != nil {
			return nil, err
		}
		return keys[:1], keys[:1].Replace(path)
	})
	return cmd
}

func createSigningKey(path, name string) (evidence.Keys, error) {
	key, err := evidence.NewKey(name)
	if err != nil {
		return nil, err
	}
	keys := evidence.Keys{key}
	if err = keys.Create(path); errors.Is(err, fs.ErrExist) {
		err = fmt.Errorf("%s exists: leat signing-key rotate adds a key to it", path)
	}
	return keys, err
}

func rotateSigningKey(path string) (evidence.Keys, error) {
	keys, err := evidence.ReadKeys(path)
	if err != nil {
		return nil, err
	}
	key, err := evidence.NewKey(keys.Name())
	if err != nil {
		return nil, err
	}
	keys = append(evidence.Keys{key}, keys...)
	return keys, keys.Replace(path)
}

// printPublicKeys prints a key on each line, also into a pipe, so that the output is a file for --key.
func (p printer) printPublicKeys(keys []string) error {
	_, err := io.WriteString(p.out, strings.Join(keys, "\n")+"\n")
	return err
}

func logCheckpointCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "checkpoint",
		Short: "Print the last signed checkpoint",
		Long: "Print the last signed checkpoint, in the format of c2sp.org/tlog-checkpoint. Keep it where the operator cannot\n" +
			"change it, and give it to leat verify --checkpoint later. leat log seal makes a new one now.",
		RunE: c.withBroker(func(c *call) error {
			last, err := c.broker.Checkpoint(c.ctx(), 0)
			if err != nil {
				return err
			}
			if last.Checkpoint == "" {
				return errNoCheckpoint
			}
			_, err = io.WriteString(c.out, last.Checkpoint)
			return err
		}),
	}
}

func logPublicKeyCommand(c *cli) *cobra.Command {
	var origin bool
	cmd := &cobra.Command{
		Use:   "key",
		Short: "Print the public keys that the broker signs checkpoints with",
		RunE: c.withBroker(func(c *call) error {
			last, err := c.broker.Checkpoint(c.ctx(), 0)
			if err != nil {
				return err
			}
			if len(last.Keys) == 0 {
				return &exitError{exitNoResult, "this broker has no signing key: see leat serve --signing-key"}
			}
			keys := distinctPublicKeys(&last, origin)
			if len(keys) == 0 {
				return &exitError{exitNoResult, "the broker has signed no checkpoint under the name of its log yet: run leat log seal"}
			}
			return c.printPublicKeys(keys)
		}),
	}
	cmd.Flags().BoolVar(&origin, "origin", false, "print them under the name of the log, as witnesses and other C2SP verifiers expect")
	return cmd
}

// distinctPublicKeys returns each public key once, although the broker may list it under two names. If origin is true, it picks
// the entry named after the log (the checkpoint's origin line). Otherwise it picks the first entry, which has the name
// from the key file.
func distinctPublicKeys(last *api.LogCheckpoint, origin bool) (keys []string) {
	log, _, _ := strings.Cut(last.Checkpoint, "\n")
	seen := map[string]bool{}
	for _, key := range last.Keys {
		name, rest, _ := strings.Cut(key, "+")
		_, public, _ := strings.Cut(rest, "+")
		if !seen[public] && (!origin || name == log) {
			keys = append(keys, key)
			seen[public] = true
		}
	}
	return keys
}
