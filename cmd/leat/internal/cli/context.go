package cli

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"leat/api/client"
)

func contextCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "context",
		Short: "Save the URL and credentials of a broker under a name",
		Long: "Save the URL and credentials of a broker under a name. Commands use the current context, or the one that\n" +
			"--context names. Flags and environment variables take precedence. With --url or LEAT_URL, the current\n" +
			"context is not used at all, so its credentials never go to another broker.\n\n" +
			"The contexts are in leat/contexts.json in your configuration directory, or in " + contextFileVariable + ".\n" +
			"Only you can read that file.",
		Example: `  leat context save prod --url https://leat.example --token-stdin < prod.token
  leat context use prod
  leat status --context staging`,
	}
	cmd.AddCommand(contextSaveCommand(c), contextUseCommand(c), contextUnsetCommand(c), contextListCommand(c), contextShowCommand(c), contextDeleteCommand(c))
	return cmd
}

// isGlobalFlagSet reports whether the command line or the environment has a flag that all commands share.
func (c *cli) isGlobalFlagSet(name string) bool {
	flag := c.flags.Lookup(name)
	return flag.Changed || os.Getenv(flag.Annotations[envVarAnnotation][0]) != ""
}

// applyContext fills in the settings that flags and the environment leave unset from the saved context, once.
func (c *cli) applyContext() error {
	if c.savedContext != nil {
		return nil
	}
	c.savedContext = &savedContext{}
	if c.contextName == "" && c.isGlobalFlagSet("url") {
		return nil
	}
	f, err := readContexts(contextPath())
	if c.contextName = cmp.Or(c.contextName, f.Current); err != nil || c.contextName == "" {
		return err
	}
	saved, err := f.get(c.contextName)
	if err != nil {
		return &exitError{exitUsage, err.Error()} // a usage error, because scripts would read exit code 4 as "queue is empty"
	}
	if c.isGlobalFlagSet("url") && strings.TrimRight(c.url, "/") != strings.TrimRight(saved.URL, "/") {
		fmt.Fprintf(c.logOutput, "leat: the context %s is not used, because --url or LEAT_URL names another broker\n", terminalSafe(c.contextName))
		c.contextName = ""
		return nil
	}
	c.savedContext = &saved
	c.url = saved.URL
	if !c.isGlobalFlagSet("client") {
		c.clientName = cmp.Or(saved.Client, c.clientName)
	}
	return nil
}

// contextInfo is a context without its secrets.
type contextInfo struct {
	Name       string `json:"name"`
	Current    bool   `json:"current"`
	URL        string `json:"url"`
	Client     string `json:"client,omitempty"`
	HasToken   bool   `json:"hasToken"`
	TokenFile  string `json:"tokenFile,omitempty"`
	CAFile     string `json:"caFile,omitempty"`
	ClientCert string `json:"clientCert,omitempty"`
	ClientKey  string `json:"clientKey,omitempty"`
}

type contextList struct {
	Contexts []contextInfo `json:"contexts"`
}

func (f *contextFile) info(name string) contextInfo {
	s := f.Contexts[name]
	return contextInfo{
		Name: name, Current: name == f.Current, URL: withoutPassword(s.URL), Client: s.Client, HasToken: s.Token != "",
		TokenFile: s.TokenFile, CAFile: s.CAFile, ClientCert: s.ClientCert, ClientKey: s.ClientKey,
	}
}

func (i *contextInfo) credentialsText() string {
	switch {
	case i.HasToken:
		return "a token"
	case i.TokenFile != "":
		return "the token in " + terminalSafe(i.TokenFile)
	case i.ClientCert != "":
		return "a certificate"
	case passwordInURL.MatchString(i.URL):
		return "a password"
	default:
		return "no credentials"
	}
}

func contextSaveCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "save <name>",
		Short: "Create a context, or change the given settings of one",
		Long: "Create a context, or change the given settings of one. Besides the flags below, it saves --url, --token-file\n" +
			"and --client. It saves nothing from the environment. An empty value removes a setting.",
	}
	flags := cmd.Flags()
	askToken := flags.Bool("token-stdin", false, "read a token from the terminal or from stdin")
	flags.String("ca-file", "", "PEM file with the CA of the broker's certificate, trusted besides the system's")
	flags.String("client-cert", "", "PEM file with your certificate, for mutual TLS")
	flags.String("client-key", "", "file with the private key of --client-cert")
	use := flags.Bool("use", false, "also make it the current context")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		name := args[0]
		token := ""
		switch {
		case terminalSafe(name) != name || strings.ContainsRune(name, ' '):
			return usageErrorf(cmd, "the name of a context is one word, such as prod")
		case *askToken && flags.Changed("token-file"):
			return usageErrorf(cmd, "give --token-stdin or --token-file, not both")
		case *askToken:
			if token, err = readSecret(cmd, "token"); err != nil {
				return err
			}
			if token = strings.TrimSpace(token); token == "" {
				return usageErrorf(cmd, "--token-stdin: there is no token on stdin")
			}
		}
		var info contextInfo
		err = changeContexts(func(f *contextFile) error {
			saved := f.Contexts[name]
			if err := saved.applyFlags(cmd, token); err != nil {
				return err
			}
			f.Contexts[name] = saved
			if *use {
				f.Current = name
			}
			info = f.info(name)
			return nil
		})
		if err != nil {
			return err
		}
		next := "it is the current context"
		if !info.Current {
			next = "use it with --context, or run " + shellCommand("leat context use", name)
		}
		return c.printer(cmd).printResult(info, "context %s is saved: %s with %s; %s", name, info.URL, info.credentialsText(), next)
	}
	return cmd
}

// applyFlags copies the flags of leat context save into the context.
func (s *savedContext) applyFlags(cmd *cobra.Command, token string) (err error) {
	flags := cmd.Flags()
	for name, setting := range map[string]*string{
		"url": &s.URL, "client": &s.Client, "token-file": &s.TokenFile, "ca-file": &s.CAFile, "client-cert": &s.ClientCert, "client-key": &s.ClientKey,
	} {
		if !flags.Changed(name) {
			continue
		}
		if *setting = flags.Lookup(name).Value.String(); *setting != "" && name != "url" && name != "client" {
			if *setting, err = filepath.Abs(*setting); err != nil { // store an absolute path, because later commands may run in other directories
				return err
			}
		}
	}
	if token != "" {
		s.Token = token
		s.TokenFile = ""
	} else if flags.Changed("token-file") {
		s.Token = ""
	}
	if (s.ClientCert == "") != (s.ClientKey == "") {
		return usageErrorf(cmd, "give --client-cert and --client-key together")
	}
	if s.URL == "" {
		return usageErrorf(cmd, "a context needs --url, such as --url http://127.0.0.1:8080")
	}
	broker, err := client.New(s.URL, client.Options{})
	if err != nil {
		return &usageError{cmd, errNoURL}
	}
	broker.Close()
	return nil
}

func contextUseCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "use <context>",
		Short: "Make a context the current one",
		RunE: func(cmd *cobra.Command, args []string) error {
			var info contextInfo
			err := changeContexts(func(f *contextFile) error {
				_, err := f.get(args[0])
				f.Current = args[0]
				info = f.info(args[0])
				return err
			})
			if err != nil {
				return err
			}
			for _, name := range []string{"LEAT_URL", "LEAT_CONTEXT"} {
				if os.Getenv(name) != "" {
					cmd.PrintErrf("leat: %s takes precedence over the current context until you unset it\n", name)
				}
			}
			return c.printer(cmd).printResult(info, "the current context is %s: %s", terminalSafe(info.Name), info.URL)
		},
	}
}

func contextUnsetCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "unset",
		Short: "Use no context: commands go to the default URL again",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := changeContexts(func(f *contextFile) error { f.Current = ""; return nil }); err != nil {
				return err
			}
			return c.printer(cmd).printResult(struct{}{}, "there is no current context")
		},
	}
}

func contextListCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the saved contexts",
		RunE: func(cmd *cobra.Command, _ []string) error {
			f, err := readContexts(contextPath())
			if err != nil {
				return err
			}
			all := contextList{Contexts: []contextInfo{}}
			for _, name := range f.names() {
				all.Contexts = append(all.Contexts, f.info(name))
			}
			return c.printer(cmd).show(all, func(t *table) {
				t.startList("contexts", "CONTEXT", "CURRENT", "URL", "CREDENTIALS")
				for _, info := range all.Contexts {
					t.row(terminalSafe(info.Name), formatBool(info.Current), info.URL, info.credentialsText())
				}
			})
		},
	}
}

func contextShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show [context]",
		Short: "Show a context, without its token; without a name, the current one",
		RunE: func(cmd *cobra.Command, args []string) error {
			f, err := readContexts(contextPath())
			if err != nil {
				return err
			}
			name := cmp.Or(append(args, c.contextName, f.Current)...)
			if name == "" {
				return &exitError{exitNoResult, "there is no current context: see leat context list, and choose one with leat context use"}
			}
			if _, err := f.get(name); err != nil {
				return err
			}
			info := f.info(name)
			return c.printer(cmd).show(info, func(t *table) {
				t.row("context", terminalSafe(name))
				t.row("current", formatBool(info.Current))
				t.row("URL", info.URL)
				t.row("client", textOrDash(info.Client))
				t.row("credentials", info.credentialsText())
				t.row("CA file", textOrDash(info.CAFile))
				t.row("certificate", textOrDash(info.ClientCert))
				t.row("saved in", contextPath())
			})
		},
	}
}

func contextDeleteCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <context>",
		Short: "Delete a context; its token stays valid until it is revoked",
		RunE: func(cmd *cobra.Command, args []string) error {
			text := "context %s is deleted"
			err := changeContexts(func(f *contextFile) error {
				_, err := f.get(args[0])
				delete(f.Contexts, args[0])
				if f.Current == args[0] {
					f.Current = ""
					text += "; there is no current context now"
				}
				return err
			})
			if err != nil {
				return err
			}
			return c.printer(cmd).printResult(struct{}{}, text, terminalSafe(args[0]))
		},
	}
}
