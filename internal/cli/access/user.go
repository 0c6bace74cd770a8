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
	return command.Group("user", "Manage who can log in", "  sauh user add joe@pve --groups ops\n  sauh acl add /vms joe@pve PVEVMAdmin",
		userList(env), userAdd(env), userSet(env), userPassword(env), userSwitch(env, "enable", "1"), userSwitch(env, "disable", "0"), userTFA(env), userRemove(env))
}

func userList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the users", Example: "  sauh user list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.Users(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"USER", "ENABLED", "EXPIRES", "GROUPS", "EMAIL", "COMMENT"}}
			for _, u := range list {
				rows = append(rows, []string{u.ID, output.YesNo(u.Enabled != 0), env.FormatTime(u.Expire), u.Groups, u.Email, u.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// expireFlag is a time after which something does not work any more.
func expireFlag(cmd *cobra.Command) *time.Duration {
	return cmd.Flags().Duration("expires-in", 0, "how long it works, such as 720h (default: for ever)")
}

func expiry(env *command.Env, in time.Duration) string {
	if in == 0 {
		return "0"
	}
	return strconv.FormatInt(env.Now().Add(in).Unix(), 10)
}

// passwordFlag: a password stands in no command line. Without the flag one is made and printed once.
func passwordFlag(env *command.Env, cmd *cobra.Command) func() (password string, made bool, err error) {
	stdin := cmd.Flags().Bool("password-stdin", false, "read the password from standard input (default: make one and print it)")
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
		Use: "add NAME@REALM", Short: "Make a user: name@pve with a password of the cluster, name@pam for a user of the nodes' operating system, or one of 'sauh realm list'",
		Example: "  sauh user add joe@pve --groups ops\n  sauh user add joe@pve --password-stdin <file\n  sauh user add joe@pam", Args: command.Args("NAME@REALM"),
	}
	password, expires := passwordFlag(env, cmd), expireFlag(cmd)
	groups := cmd.Flags().String("groups", "", "groups that the user is in, with commas")
	email := cmd.Flags().String("email", "", "address of the user")
	comment := cmd.Flags().String("comment", "", "a note")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, secret, made := args[0], "", false
		if strings.HasSuffix(id, "@pve") { // others have theirs elsewhere
			var err error
			if secret, made, err = password(); err != nil {
				return err
			}
		}
		settings := map[string]string{"groups": *groups, "email": *email, "comment": *comment, "expire": expiry(env, *expires)}
		if err := c.AddUser(ctx, id, secret, settings); err != nil {
			return err
		}
		return out.Print(credentials(id, secret, made), func(io.Writer) {
			env.Say("user %s added; 'sauh acl add' gives rights", id)
			sayPassword(env, secret, made)
		})
	})
	return cmd
}

// expireChange is the flag of [expireFlag] for what is there already. It puts the new end into what is to be changed, if one is given.
func expireChange(env *command.Env, cmd *cobra.Command) func(set map[string]string) error {
	in := cmd.Flags().Duration("expires-in", 0, "how long it works from now on, such as 720h; 0 is for ever")
	return func(set map[string]string) error {
		if *in < 0 {
			return command.UsageError(cmd, "--expires-in is 0 (for ever) or more, not %s", *in)
		}
		if cmd.Flags().Changed("expires-in") {
			set["expire"] = expiry(env, *in)
		}
		return nil
	}
}

func userSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME@REALM", Short: "Change a user's groups, end, address or note", Args: command.Args("NAME@REALM"),
		Example: "  sauh user set joe@pve --groups dev --append\n  sauh user set joe@pve --expires-in 720h --comment 'until spring'",
	}
	settings := command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "groups", Key: "groups", Help: "the groups that the user is in from now on, with commas"},
		command.Setting{Flag: "email", Key: "email", Help: "address of the user"},
		command.Setting{Flag: "comment", Key: "comment", Help: "a note"})
	more, expires := cmd.Flags().Bool("append", false, "with --groups: stay in the other groups, too"), expireChange(env, cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		set := settings.Values(cmd.Flags())
		if err := expires(set); err != nil {
			return err
		}
		if len(set) == 0 {
			return command.UsageError(cmd, "nothing to change: give a setting, such as --groups")
		}
		if *more {
			if _, ok := set["groups"]; !ok {
				return command.UsageError(cmd, "--append is about groups: name them by --groups")
			}
			set["append"] = "1"
		}
		if err := c.SetUser(ctx, args[0], set); err != nil {
			return err
		}
		env.Say("user %s changed", args[0])
		return nil
	})
	return cmd
}

// sayPassword prints a password that was made, the only time that anybody sees it.
func sayPassword(env *command.Env, password string, made bool) {
	if made {
		env.Say("password, shown this once: %s", password)
	}
}

// NewUser is the JSON and YAML output of the commands that create a user or set a password.
type NewUser struct {
	ID       string `json:"userid"`
	Password string `json:"password,omitempty"` // one that was made
}

func credentials(id, password string, made bool) NewUser {
	if !made {
		password = ""
	}
	return NewUser{id, password}
}

func userPassword(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "password NAME@pve", Short: "Give a user another password", Example: "  sauh user password joe@pve\n  sauh user password joe@pve --password-stdin <file",
		Args: command.Args("NAME@pve"),
	}
	password, out := passwordFlag(env, cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		secret, made, err := password()
		if err != nil {
			return err
		}
		if err := c.SetPassword(ctx, args[0], secret); err != nil {
			return err
		}
		return out.Print(credentials(args[0], secret, made), func(io.Writer) {
			env.Say("the password of %s is changed", args[0])
			sayPassword(env, secret, made)
		})
	})
	return cmd
}

// userSwitch lets a user in or out, at once and with all tokens.
func userSwitch(env *command.Env, verb, enable string) *cobra.Command {
	short := map[string]string{"1": "Let a user log in again", "0": "Shut a user out at once, with all tickets and tokens"}[enable]
	return &cobra.Command{
		Use: verb + " NAME@REALM", Short: short, Example: "  sauh user " + verb + " joe@pve", Args: command.Args("NAME@REALM"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.SetUser(ctx, args[0], map[string]string{"enable": enable}); err != nil {
				return err
			}
			env.Say("user %s is %sd", args[0], verb)
			return nil
		}),
	}
}

func userRemove(env *command.Env) *cobra.Command {
	return remover(env, "user", "NAME@REALM", "joe@pve", "Delete a user with all tokens and rights", (*client.Client).RemoveUser)
}

// remover is a command that deletes one thing by its name.
func remover(env *command.Env, what, arg, example, short string, remove func(*client.Client, context.Context, string) error) *cobra.Command {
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
	add := &cobra.Command{Use: "add NAME", Short: "Make a group of users", Example: "  sauh group add ops", Args: command.Args("NAME")}
	comment := add.Flags().String("comment", "", "a note")
	add.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.AddGroup(ctx, args[0], *comment); err != nil {
			return err
		}
		env.Say("group %s added", args[0])
		return nil
	})
	list := &cobra.Command{Use: "list", Short: "List the groups of users", Example: "  sauh group list", Args: command.Args()}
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
	return command.Group("group", "Group users, to give them rights together", "  sauh group add ops\n  sauh acl add /vms @ops PVEVMAdmin",
		list, add, groupSet(env), remover(env, "group", "NAME", "ops", "Delete a group and its rights; its members stay", (*client.Client).RemoveGroup))
}

func groupSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change the note on a group; 'sauh user set' changes who is in it", Example: "  sauh group set ops --comment 'the ones with keys'", Args: command.Args("NAME"),
	}
	comment := cmd.Flags().String("comment", "", "a note")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if !cmd.Flags().Changed("comment") {
			return command.UsageError(cmd, "nothing to change: give --comment")
		}
		if err := c.SetGroup(ctx, args[0], *comment); err != nil {
			return err
		}
		env.Say("group %s changed", args[0])
		return nil
	})
	return cmd
}

func tokenCommand(env *command.Env) *cobra.Command {
	return command.Group("token", "Manage tokens, with which programs log in", "  sauh token add 'joe@pve!backup'\n  sauh acl add /vms 'joe@pve!backup' PVEVMUser",
		tokenList(env), tokenAdd(env), tokenSet(env), remover(env, "token", "NAME@REALM!TOKEN", "'joe@pve!backup'", "Delete a token and its rights", (*client.Client).RemoveToken))
}

func tokenList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list NAME@REALM", Short: "List the tokens of a user", Example: "  sauh token list joe@pve", Args: command.Args("NAME@REALM")}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		list, err := c.Tokens(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"TOKEN", "RIGHTS", "EXPIRES", "COMMENT"}}
			for _, t := range list {
				rights := "the user's"
				if t.PrivSep != 0 {
					rights = "its own"
				}
				rows = append(rows, []string{args[0] + "!" + t.Name, rights, env.FormatTime(t.Expire), t.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func tokenAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME@REALM!TOKEN", Short: "Make a token and print its secret, the only time that anybody sees it",
		Long:    "A token begins without rights: 'sauh acl add' gives it some of those that its user has. With --all-rights it may do what its user may.",
		Example: "  sauh token add 'joe@pve!backup'", Args: command.Args("NAME@REALM!TOKEN"),
	}
	all, expires, out := cmd.Flags().Bool("all-rights", false, "the token may do whatever its user may"), expireFlag(cmd), env.OutputFlag(cmd)
	comment := cmd.Flags().String("comment", "", "a note")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := checkToken(cmd, args[0]); err != nil {
			return err
		}
		privsep := "1"
		if *all {
			privsep = "0"
		}
		secret, err := c.AddToken(ctx, args[0], map[string]string{"privsep": privsep, "comment": *comment, "expire": expiry(env, *expires)})
		if err != nil {
			return err
		}
		return out.Print(newToken{args[0], secret}, func(io.Writer) { env.Say("%s=%s", args[0], secret) })
	})
	return cmd
}

// newToken is what programs read of a new token, called as in the API.
type newToken struct {
	ID     string `json:"full-tokenid"`
	Secret string `json:"value"`
}

func checkToken(cmd *cobra.Command, id string) error {
	if !strings.Contains(id, "!") {
		return command.UsageError(cmd, "%q is no token's name: write NAME@REALM!TOKEN, such as joe@pve!backup", id)
	}
	return nil
}

func tokenSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME@REALM!TOKEN", Short: "Change a token's end, rights or note; its secret stays", Args: command.Args("NAME@REALM!TOKEN"),
		Example: "  sauh token set 'joe@pve!backup' --expires-in 720h\n  sauh token set 'joe@pve!backup' --all-rights=false",
	}
	all, expires := cmd.Flags().Bool("all-rights", false, "the token may do whatever its user may; with =false only what it was given itself"), expireChange(env, cmd)
	comment := cmd.Flags().String("comment", "", "a note")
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
			return command.UsageError(cmd, "nothing to change: give a setting, such as --expires-in")
		}
		if err := c.SetToken(ctx, args[0], set); err != nil {
			return err
		}
		env.Say("token %s changed", args[0])
		return nil
	})
	return cmd
}

// CreateFirstUser creates the administrator of a new cluster, with a random password that the caller must print.
func CreateFirstUser(ctx context.Context, c *client.Client) (NewUser, error) {
	const admin, everything = "admin@pve", "Administrator"
	password := rand.Text()
	if err := c.AddUser(ctx, admin, password, map[string]string{"comment": "made with the cluster"}); err != nil {
		return NewUser{}, fmt.Errorf("the cluster is there, but its first user is not: run 'sauh user add %s' and 'sauh acl add / %s %s': %w", admin, admin, everything, err)
	}
	if err := c.Grant(ctx, "/", admin, everything, true, false); err != nil {
		return NewUser{}, fmt.Errorf("the cluster is there, but its first user may do nothing: run 'sauh user password %s' and 'sauh acl add / %s %s': %w", admin, admin, everything, err)
	}
	return NewUser{admin, password}, nil
}
