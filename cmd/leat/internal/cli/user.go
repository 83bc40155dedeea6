package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"leat/api"
	"leat/eventstore/literal"
)

func userCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage users and permissions",
		Long: "Manage users and permissions. As soon as there is a user, every request needs credentials.\n\n" +
			"Roles:\n" +
			"  admin        may do everything\n" +
			"  operator     may do everything but change users\n" +
			"  auditor      may read everything, and change nothing\n" +
			"  monitor      may get all metrics, as Prometheus does\n" +
			"  application  may do only what --allow says",
	}
	cmd.AddCommand(userCreateCommand(c), userAlterCommand(c), userDeleteCommand(c), userListCommand(c), userShowCommand(c))
	return cmd
}

const (
	roleFlagUsage     = "admin, operator, auditor, monitor or application"
	allowFlagUsage    = "rights and a pattern of channels, such as 'publish,consume:orders.#'; repeat it for more. The rights are configure, publish, consume, cancel, recover and read"
	claimFlagUsage    = "claim of a token of the OIDC issuer, such as groups=platform: its owner has the rights of the user; repeat it for more"
	passwordFlagUsage = "read a password from the terminal or from stdin"
)

func userCreateCommand(c *cli) *cobra.Command {
	var spec api.UserSpec
	cmd := &cobra.Command{
		Use:   "create <user>",
		Short: "Create a user",
		Long: "Create a user. The first user must be an administrator with a password or a token, because from then on\n" +
			"every request needs credentials. With --token, the command prints the token. It is shown only once.",
		Example: `  leat user create ann --role admin --token
  leat user create shop --allow 'publish:orders.#' --allow 'consume:invoices'
  leat user create platform --role operator --claim groups=platform`,
	}
	flags := cmd.Flags()
	flags.StringVar(&spec.Role, "role", "application", roleFlagUsage)
	allow := flags.StringArray("allow", nil, allowFlagUsage)
	flags.StringArrayVar(&spec.Claims, "claim", nil, claimFlagUsage)
	password := flags.Bool("password", false, passwordFlagUsage)
	flags.BoolVar(&spec.Token, "token", false, "also create a token, and print it")
	cmd.RunE = c.withBroker(func(c *call) (err error) {
		spec.Name = c.args[0]
		if spec.Permissions, err = parsePermissions(cmd, *allow); err != nil {
			return err
		}
		if *password {
			if spec.Password, err = readSecret(cmd, "password"); err != nil {
				return err
			}
			if spec.Password == "" {
				return usageErrorf(cmd, "--password: there is no password on stdin")
			}
		}
		user, err := c.broker.CreateUser(c.ctx(), spec)
		if err != nil {
			return err
		}
		if user.Token != "" {
			return c.printResult(user, "%s", user.Token)
		}
		return c.printResult(user, "user %s is created", user.Name)
	})
	return cmd
}

func userAlterCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "alter <user>",
		Short:   "Update the given settings of a user",
		Example: `  leat user alter shop --allow 'publish,consume:orders.#'`,
	}
	flags := cmd.Flags()
	role := flags.String("role", "", roleFlagUsage)
	allow := flags.StringArray("allow", nil, allowFlagUsage+". They replace all permissions; '' leaves none")
	claims := flags.StringArray("claim", nil, claimFlagUsage+". They replace all claims; '' leaves none")
	password := flags.Bool("password", false, passwordFlagUsage+"; an empty one removes the password")
	disable := flags.Bool("disabled", false, "the user can do nothing, until --disabled=false")
	cmd.RunE = c.withBroker(func(c *call) error {
		patch := api.UserPatch{Role: flagIfSet(cmd, "role", role), Disabled: flagIfSet(cmd, "disabled", disable)}
		if cmd.Flags().Changed("allow") {
			permissions, err := parsePermissions(cmd, *allow)
			if err != nil {
				return err
			}
			patch.Permissions = &permissions
		}
		if cmd.Flags().Changed("claim") {
			patch.Claims = new(slices.DeleteFunc(*claims, func(claim string) bool { return claim == "" }))
		}
		if *password {
			text, err := readSecret(cmd, "password")
			if err != nil {
				return err
			}
			patch.Password = &text
		}
		if patch == (api.UserPatch{}) {
			return usageErrorf(cmd, "say what to change: --role, --allow, --claim, --password or --disabled")
		}
		user, err := c.broker.AlterUser(c.ctx(), c.args[0], patch)
		return c.printUser(user, err)
	})
	return cmd
}

func userDeleteCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <user>",
		Short: "Delete a user with its tokens; its connections end",
		RunE: c.withBroker(func(c *call) error {
			if err := c.broker.DeleteUser(c.ctx(), c.args[0]); err != nil {
				return err
			}
			return c.printResult(struct{}{}, "user %s is deleted", c.args[0])
		}),
	}
}

func userListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List users with their permissions"}
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		users, err := c.broker.Users(c.ctx())
		if err != nil {
			return err
		}
		return c.show(api.UserList{Users: users}, func(t *table) {
			t.startList("users", "USER", "ROLE", "DISABLED", "PASSWORD", "ALLOWED", "CLAIMS", "VHOSTS")
			for _, u := range users {
				vhosts := strings.Join(slices.Sorted(maps.Keys(u.VHosts)), " ")
				t.row(u.Name, u.Role, u.Disabled, u.Password, permissionsText(u.Permissions), textOrDash(strings.Join(u.Claims, " ")), textOrDash(vhosts))
			}
		})
	})
	return cmd
}

func userShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show [user]",
		Short: "Show a user; without a name, the authenticated user",
		RunE: c.withBroker(func(c *call) error {
			if len(c.args) > 0 {
				user, err := c.broker.User(c.ctx(), c.args[0])
				return c.printUser(user, err)
			}
			self, err := c.broker.Session(c.ctx())
			if err != nil {
				return err
			}
			return c.show(self, func(t *table) {
				t.row("user", textOrDash(self.User))
				t.row("role", self.Role)
				t.row("allowed", permissionsText(self.Permissions))
			})
		}),
	}
}

// printUser shows a user, unless there was an error.
func (c *call) printUser(u api.User, err error) error {
	if err != nil {
		return err
	}
	return c.show(u, func(t *table) {
		t.row("user", u.Name)
		t.row("role", u.Role)
		t.row("disabled", u.Disabled)
		t.row("password", u.Password)
		t.row("allowed", permissionsText(u.Permissions))
		t.row("claims", textOrDash(strings.Join(u.Claims, " ")))
		t.row("created at", u.CreatedAt)
	})
}

func permissionsText(permissions []api.Permission) string {
	texts := make([]string, len(permissions))
	for i, p := range permissions {
		texts[i] = strings.Join(p.Rights, ",") + ":" + p.Channels
	}
	return textOrDash(strings.Join(texts, " "))
}

// nextPermission finds where a further permission begins in a list of them, such as permissionsText prints. A pattern may contain
// spaces, commas and colons, so these end it only before the name of a right.
var nextPermission = regexp.MustCompile(`;\s*([\w, ]+:)|[,\s]+((?:(?:configure|publish|consume|cancel|recover|read)[, ]*)+:)`)

// parsePermissions reads permissions such as publish,consume:orders.#. Each text may have several.
func parsePermissions(cmd *cobra.Command, texts []string) ([]api.Permission, error) {
	permissions := []api.Permission{}
	for _, text := range texts {
		for rest := text; rest != ""; {
			rights, channels, found := strings.Cut(rest, ":")
			rest = ""
			if at := nextPermission.FindStringSubmatchIndex(channels); at != nil {
				channels, rest = channels[:at[0]], channels[max(at[2], at[4]):]
			}
			if !found || channels == "" {
				return nil, usageErrorf(cmd, "--allow %q: must be rights and a pattern of channels, such as publish,consume:orders.#", text)
			}
			permissions = append(permissions, api.Permission{Channels: strings.TrimSpace(channels), Rights: literal.List(rights)})
		}
	}
	return permissions, nil
}

// readSecret reads a password or a token in a line. A terminal does not show it.
func readSecret(cmd *cobra.Command, what string) (string, error) {
	in := cmd.InOrStdin()
	if file, ok := in.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		fmt.Fprint(cmd.ErrOrStderr(), what+": ")
		text, err := term.ReadPassword(int(file.Fd()))
		fmt.Fprintln(cmd.ErrOrStderr())
		if err != nil {
			return "", fmt.Errorf("read the %s: %w", what, err)
		}
		return string(text), nil
	}
	line, err := literal.ReadLine(bufio.NewReader(literal.TextReader(in)))
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read the %s: %w", what, err)
	}
	return strings.TrimRight(string(line), "\r\n"), nil
}
