// Package access implements the commands for users, groups, tokens, roles, permissions, pools and realms, and
// `sauh login` and `sauh logout`. Start reading at [Commands].
package access

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// Commands returns the top-level commands for access control.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{
		userCommand(env), groupCommand(env), tokenCommand(env), roleCommand(env), aclCommand(env), poolCommand(env),
		realmCommand(env), loginCommand(env), logoutCommand(env),
	}
}

func userCommand(env *command.Env) *cobra.Command {
	return command.Group("user", "Manage users",
		"  sauh user add joe@pve --groups ops\n  sauh acl add /vms joe@pve PVEVMAdmin",
		userList(env), userAdd(env), userSet(env), userPassword(env), userToggleCommand(env, "enable", "1"),
		userToggleCommand(env, "disable", "0"), userTFA(env), userRemove(env))
}

func userList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List users", Example: "  sauh user list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.Users(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"USER", "ENABLED", "EXPIRES", "GROUPS", "EMAIL", "COMMENT"}}
			for _, u := range list {
				rows = append(rows, []string{
					u.ID, output.YesNo(u.Enabled != 0), env.FormatTime(u.Expire), u.Groups, u.Email, u.Comment,
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// expireFlag adds --expires-in for a new user or token.
func expireFlag(cmd *cobra.Command) *time.Duration {
	return cmd.Flags().Duration("expires-in", 0, "time until expiry, such as 720h (default: never)")
}

func expiry(env *command.Env, in time.Duration) string {
	if in == 0 {
		return "0"
	}
	return strconv.FormatInt(env.Now().Add(in).Unix(), 10)
}

// passwordFlag adds --password-stdin; passwords are never accepted on the command line. Without the flag, the returned
// function generates one.
func passwordFlag(env *command.Env, cmd *cobra.Command) func() (password string, generated bool, err error) {
	stdin := cmd.Flags().Bool("password-stdin", false,
		"read the password from standard input (default: generate and print one)")
	return func() (string, bool, error) {
		if !*stdin {
			return rand.Text(), true, nil
		}
		secret, err := env.ReadPassword(cmd.CommandPath())
		return secret, false, err
	}
}

func userAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME@REALM", Short: "Create a user in the pve (cluster), pam (node system users) or another realm",
		Example: "  sauh user add joe@pve --groups ops\n  sauh user add joe@pve --password-stdin <file\n" +
			"  sauh user add joe@pam", Args: command.Args("NAME@REALM"),
	}
	password, expires := passwordFlag(env, cmd), expireFlag(cmd)
	groups := cmd.Flags().String("groups", "", "comma-separated list of groups")
	email := cmd.Flags().String("email", "", "email address")
	comment := cmd.Flags().String("comment", "", "comment")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, secret, generated := args[0], "", false
		if strings.HasSuffix(id, "@pve") { // other realms keep their own passwords
			var err error
			if secret, generated, err = password(); err != nil {
				return err
			}
		}
		settings := map[string]string{
			"groups": *groups, "email": *email, "comment": *comment, "expire": expiry(env, *expires),
		}
		if err := c.AddUser(ctx, id, secret, settings); err != nil {
			return err
		}
		return out.Print(credentials(id, secret, generated), func(io.Writer) {
			env.Say("user %s added; run 'sauh acl add' to grant permissions", id)
			printPassword(env, secret, generated)
		})
	})
	return cmd
}

// expireChange is [expireFlag] for an existing user or token. If the flag is given, the returned function adds the new
// expiry to set.
func expireChange(env *command.Env, cmd *cobra.Command) func(set map[string]string) error {
	in := cmd.Flags().Duration("expires-in", 0, "time from now until expiry, such as 720h; 0 means never")
	return func(set map[string]string) error {
		if *in < 0 {
			return command.UsageError(cmd, "--expires-in must be 0 (never) or more, not %s", *in)
		}
		if cmd.Flags().Changed("expires-in") {
			set["expire"] = expiry(env, *in)
		}
		return nil
	}
}

func userSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME@REALM", Short: "Update a user's groups, expiry, email or comment",
		Args: command.Args("NAME@REALM"),
		Example: "  sauh user set joe@pve --groups dev --append\n  sauh user set joe@pve --expires-in 720h --comment " +
			"'Temporary account'",
	}
	settings := command.SettingFlags(cmd.Flags(),
		command.Setting{
			Flag: "groups", Key: "groups", Help: "comma-separated list of groups, replacing the current ones",
		},
		command.Setting{Flag: "email", Key: "email", Help: "email address"},
		command.Setting{Flag: "comment", Key: "comment", Help: "comment"})
	more, expires := cmd.Flags().Bool("append", false, "with --groups: keep the existing group memberships"),
		expireChange(env, cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		set := settings.Values(cmd.Flags())
		if err := expires(set); err != nil {
			return err
		}
		if len(set) == 0 {
			return command.UsageError(cmd, "nothing to change: specify a setting, such as --groups")
		}
		if *more {
			if _, ok := set["groups"]; !ok {
				return command.UsageError(cmd, "--append requires --groups")
			}
			set["append"] = "1"
		}
		if err := c.SetUser(ctx, args[0], set); err != nil {
			return err
		}
		env.Say("user %s updated", args[0])
		return nil
	})
	return cmd
}

// printPassword prints a generated password, which is shown only this once.
func printPassword(env *command.Env, password string, generated bool) {
	if generated {
		env.Say("password (shown only once): %s", password)
	}
}

// NewUser is the JSON and YAML output of the commands that create a user or set a password.
type NewUser struct {
	ID       string `json:"userid"`
	Password string `json:"password,omitempty"` // only if generated
}

func credentials(id, password string, generated bool) NewUser {
	if !generated {
		password = ""
	}
	return NewUser{id, password}
}

func userPassword(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "password NAME@pve", Short: "Change a user's password",
		Example: "  sauh user password joe@pve\n  sauh user password joe@pve --password-stdin <file",
		Args:    command.Args("NAME@pve"),
	}
	password, out := passwordFlag(env, cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		secret, generated, err := password()
		if err != nil {
			return err
		}
		if err := c.SetPassword(ctx, args[0], secret); err != nil {
			return err
		}
		return out.Print(credentials(args[0], secret, generated), func(io.Writer) {
			env.Say("password of %s changed", args[0])
			printPassword(env, secret, generated)
		})
	})
	return cmd
}

// userToggleCommand returns the command that enables or disables a user, immediately and including all tokens.
func userToggleCommand(env *command.Env, verb, enable string) *cobra.Command {
	short := map[string]string{
		"1": "Enable a user", "0": "Disable a user immediately, including all tickets and API tokens",
	}[enable]
	cmd := &cobra.Command{
		Use: verb + " NAME@REALM", Short: short, Example: "  sauh user " + verb + " joe@pve",
		Args: command.Args("NAME@REALM"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.SetUser(ctx, args[0], map[string]string{"enable": enable}); err != nil {
				return err
			}
			env.Say("user %s %sd", args[0], verb)
			return nil
		}),
	}
	if enable == "0" {
		confirmOwnAccount(env, cmd, "Disable")
	}
	return cmd
}

func userRemove(env *command.Env) *cobra.Command {
	cmd := removeCommand(env, "user", "NAME@REALM", "joe@pve", "Delete a user with all API tokens and permissions",
		(*client.Client).RemoveUser)
	confirmOwnAccount(env, cmd, "Delete")
	return cmd
}

// confirmOwnAccount makes a command ask for confirmation if its argument is the user who runs it.
func confirmOwnAccount(env *command.Env, cmd *cobra.Command, verb string) {
	confirm, run := env.ConfirmFlag(cmd), cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		own := "root@pam"
		login, remote, err := env.RemoteLogin()
		if remote {
			own = login.User()
		}
		if err == nil && args[0] == own {
			err = confirm(func() string {
				return verb + " your own account " + own + "? You cannot log in afterwards."
			})
		}
		if err != nil {
			return err
		}
		return run(cmd, args)
	}
}

// removeCommand returns a command that deletes one object by name.
func removeCommand(
	env *command.Env, what, arg, example, short string, remove func(*client.Client, context.Context, string) error,
) *cobra.Command {
	return &cobra.Command{
		Use: "remove " + arg, Short: short, Example: "  sauh " + what + " remove " + example, Args: command.Args(arg),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := remove(c, ctx, args[0]); err != nil {
				return err
			}
			env.Say("%s %s removed", what, args[0])
			return nil
		}),
	}
}

func groupCommand(env *command.Env) *cobra.Command {
	add := &cobra.Command{
		Use: "add NAME", Short: "Create a group", Example: "  sauh group add ops", Args: command.Args("NAME"),
	}
	comment := add.Flags().String("comment", "", "comment")
	add.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.AddGroup(ctx, args[0], *comment); err != nil {
			return err
		}
		env.Say("group %s added", args[0])
		return nil
	})
	list := &cobra.Command{Use: "list", Short: "List groups", Example: "  sauh group list", Args: command.Args()}
	out := env.OutputFlag(list)
	list.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		groups, err := c.Groups(ctx)
		if err != nil {
			return err
		}
		return out.Print(groups, func(w io.Writer) {
			rows := [][]string{{"GROUP", "USERS", "COMMENT"}}
			for _, g := range groups {
				rows = append(rows, []string{g.Name, g.Users, g.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return command.Group("group", "Manage user groups", "  sauh group add ops\n  sauh acl add /vms @ops PVEVMAdmin",
		list, add, groupSet(env),
		removeCommand(env, "group", "NAME", "ops", "Delete a group and its permissions, but not its members",
			(*client.Client).RemoveGroup))
}

func groupSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Update a group's comment (use 'sauh user set' for membership)",
		Example: "  sauh group set ops --comment 'Operations team'", Args: command.Args("NAME"),
	}
	comment := cmd.Flags().String("comment", "", "comment")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if !cmd.Flags().Changed("comment") {
			return command.UsageError(cmd, "nothing to change: specify --comment")
		}
		if err := c.SetGroup(ctx, args[0], *comment); err != nil {
			return err
		}
		env.Say("group %s updated", args[0])
		return nil
	})
	return cmd
}

func tokenCommand(env *command.Env) *cobra.Command {
	return command.Group("token", "Manage API tokens",
		"  sauh token add 'joe@pve!backup'\n  sauh acl add /vms 'joe@pve!backup' PVEVMUser",
		tokenList(env), tokenAdd(env), tokenSet(env),
		removeCommand(env, "token", "NAME@REALM!TOKEN", "'joe@pve!backup'",
			"Delete an API token and its permissions", (*client.Client).RemoveToken))
}

func tokenList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list NAME@REALM", Short: "List a user's API tokens", Example: "  sauh token list joe@pve",
		Args: command.Args("NAME@REALM"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		list, err := c.Tokens(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"TOKEN", "PRIVILEGES", "EXPIRES", "COMMENT"}}
			for _, t := range list {
				privileges := "same as user"
				if t.PrivSep != 0 {
					privileges = "separate"
				}
				rows = append(rows, []string{args[0] + "!" + t.Name, privileges, env.FormatTime(t.Expire), t.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func tokenAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME@REALM!TOKEN", Short: "Create an API token and print its secret (shown only once)",
		Long: "A new token has no permissions. Use 'sauh acl add' to grant it a subset of its user's permissions,\n" +
			"or --all-rights to give it all of them.",
		Example: "  sauh token add 'joe@pve!backup'", Args: command.Args("NAME@REALM!TOKEN"),
	}
	all, expires, out := cmd.Flags().Bool("all-rights", false, "give the token all permissions of its user"),
		expireFlag(cmd), env.OutputFlag(cmd)
	comment := cmd.Flags().String("comment", "", "comment")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := checkToken(cmd, args[0]); err != nil {
			return err
		}
		privsep := "1"
		if *all {
			privsep = "0"
		}
		secret, err := c.AddToken(ctx, args[0], map[string]string{
			"privsep": privsep, "comment": *comment, "expire": expiry(env, *expires),
		})
		if err != nil {
			return err
		}
		return out.Print(newToken{args[0], secret}, func(io.Writer) { env.Say("%s=%s", args[0], secret) })
	})
	return cmd
}

// newToken is the JSON and YAML output for a new token, with the API's field names.
type newToken struct {
	ID     string `json:"full-tokenid"`
	Secret string `json:"value"`
}

func checkToken(cmd *cobra.Command, id string) error {
	if !strings.Contains(id, "!") {
		return command.UsageError(cmd, "invalid token ID %q: expected NAME@REALM!TOKEN, such as joe@pve!backup", id)
	}
	return nil
}

func tokenSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME@REALM!TOKEN", Short: "Update a token's expiry, privileges or comment, keeping its secret",
		Args: command.Args("NAME@REALM!TOKEN"),
		Example: "  sauh token set 'joe@pve!backup' --expires-in 720h\n  sauh token set 'joe@pve!backup' " +
			"--all-rights=false",
	}
	all, expires := cmd.Flags().Bool("all-rights", false,
		"give the token all permissions of its user; =false limits it to its own ACL entries"), expireChange(env, cmd)
	comment := cmd.Flags().String("comment", "", "comment")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := checkToken(cmd, args[0]); err != nil {
			return err
		}
		set := map[string]string{}
		if err := expires(set); err != nil {
			return err
		}
		if cmd.Flags().Changed("comment") {
			set["comment"] = *comment
		}
		if cmd.Flags().Changed("all-rights") {
			set["privsep"] = map[bool]string{true: "0", false: "1"}[*all]
		}
		if len(set) == 0 {
			return command.UsageError(cmd, "nothing to change: specify a setting, such as --expires-in")
		}
		if err := c.SetToken(ctx, args[0], set); err != nil {
			return err
		}
		env.Say("token %s updated", args[0])
		return nil
	})
	return cmd
}

// CreateFirstUser creates the administrator of a new cluster, with a random password that the caller must print.
func CreateFirstUser(ctx context.Context, c *client.Client) (NewUser, error) {
	const admin, everything = "admin@pve", "Administrator"
	password := rand.Text()
	if err := c.AddUser(ctx, admin, password, map[string]string{"comment": "created with the cluster"}); err != nil {
		return NewUser{}, fmt.Errorf("the cluster was created, but its first user was not; run 'sauh user add %s' "+
			"and 'sauh acl add / %s %s': %w", admin, admin, everything, err)
	}
	if err := c.Grant(ctx, "/", admin, everything, true, false); err != nil {
		return NewUser{}, fmt.Errorf("the cluster was created, but its first user has no permissions; "+
			"run 'sauh user password %s' and 'sauh acl add / %s %s': %w", admin, admin, everything, err)
	}
	return NewUser{admin, password}, nil
}
