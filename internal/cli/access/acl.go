package access

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func aclCommand(env *command.Env) *cobra.Command {
	return command.Group("acl", "Manage access control lists",
		"  sauh acl add /vms/100 joe@pve PVEVMUser\n  sauh acl add / @ops PVEAdmin",
		aclList(env), aclChange(env, "add", false), aclChange(env, "remove", true))
}

func aclList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List ACL entries", Example: "  sauh acl list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.ACL(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"PATH", "USER/GROUP/TOKEN", "ROLE", "PROPAGATE"}}
			for _, e := range list {
				rows = append(rows, []string{e.Path, subject(e), e.Role, output.YesNo(e.Propagate != 0)})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// subject returns the user, group or token of an ACL entry in command-line syntax.
func subject(e client.ACLEntry) string {
	if e.Type == "group" {
		return "@" + e.Who
	}
	return e.Who
}

func aclChange(env *command.Env, verb string, remove bool) *cobra.Command {
	short := map[bool]string{false: "Grant a role on a path", true: "Revoke a role on a path"}[remove]
	cmd := &cobra.Command{
		Use: verb + " PATH WHO ROLE", Short: short, Args: command.Args("PATH", "WHO", "ROLE"),
		Long: "PATH is /vms/100, /storage/nas, /nodes/n1, /pool/shop or a parent path, such as /.\n" +
			"WHO is a user (joe@pve), an API token (joe@pve!token) or a group (@group).\n" +
			"Run 'sauh role list' to list the roles. NoAccess overrides roles inherited from a parent path.",
		Example: "  sauh acl " + verb + " /vms/100 joe@pve PVEVMUser",
	}
	thisPathOnly := false
	if !remove {
		cmd.Flags().BoolVar(&thisPathOnly, "this-path-only", false, "do not propagate the role to child paths")
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if remove {
			if err := checkHasRoles(ctx, c, args[0], args[1], args[2]); err != nil {
				return err
			}
		}
		if err := c.Grant(ctx, args[0], args[1], args[2], !thisPathOnly, remove); err != nil {
			return err
		}
		if remove {
			env.Say("%s no longer has role %s on %s", args[1], args[2], args[0])
		} else {
			env.Say("%s now has role %s on %s", args[1], args[2], args[0])
		}
		return nil
	})
	return cmd
}

// checkHasRoles fails if a role to revoke is not assigned. The API accepts that, as Proxmox VE's does.
func checkHasRoles(ctx context.Context, c *client.Client, path, who, roles string) error {
	list, err := c.ACL(ctx)
	if err != nil {
		return err
	}
	var has []string
	for _, e := range list {
		if subject(e) == who {
			has = append(has, e.Role+" on "+e.Path)
		}
	}
	others := "none"
	if len(has) > 0 {
		others = strings.Join(has, ", ")
	}
	for _, role := range pveconf.SplitList(roles) {
		if !slices.Contains(has, role+" on "+path) {
			return fmt.Errorf("%s does not have role %s on %s; assigned roles: %s", who, role, path, others)
		}
	}
	return nil
}

func roleCommand(env *command.Env) *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List roles and their privileges", Example: "  sauh role list", Args: command.Args(),
	}
	out := env.OutputFlag(list)
	list.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		roles, err := c.Roles(ctx)
		if err != nil {
			return err
		}
		return out.Print(roles, func(w io.Writer) {
			rows := [][]string{{"ROLE", "BUILT IN", "PRIVILEGES"}}
			width := privilegesWidth(w, roles)
			for _, r := range roles {
				lines := wrapList(r.Privileges, width)
				rows = append(rows, []string{r.Name, output.YesNo(r.Builtin != 0), lines[0]})
				for _, more := range lines[1:] {
					rows = append(rows, []string{" ", " ", more})
				}
			}
			output.Table(w, rows...)
		})
	})
	add := &cobra.Command{
		Use: "add NAME PRIVILEGES", Short: "Create a role", Example: "  sauh role add Watcher VM.Audit,Datastore.Audit",
		Args: command.Args("NAME", "PRIVILEGES"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.AddRole(ctx, args[0], args[1]); err != nil {
				return err
			}
			env.Say("role %s added", args[0])
			return nil
		}),
	}
	return command.Group("role", "Manage roles", "  sauh role list",
		list, add, roleSet(env),
		removeCommand(env, "role", "NAME", "Watcher", "Delete a role and its ACL entries", (*client.Client).RemoveRole))
}

// privilegesWidth returns the number of terminal columns left for the roles' privileges, or 0 for no limit.
func privilegesWidth(w io.Writer, roles []client.Role) int {
	fd, tty := output.Terminal(w)
	if !tty {
		return 0
	}
	name := 0
	for _, r := range roles {
		name = max(name, len(r.Name))
	}
	return max(output.Columns(fd)-name-len("  BUILT IN  "), 20)
}

// wrapList breaks a list after its commas, so that lines are at most width long where possible.
func wrapList(list string, width int) []string {
	lines := []string{""}
	for word := range strings.SplitAfterSeq(list, ",") {
		last := &lines[len(lines)-1]
		if width > 0 && *last != "" && len(*last)+len(word) > width {
			lines = append(lines, word)
			continue
		}
		*last += word
	}
	return lines
}

func roleSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME PRIVILEGES", Short: "Set the privileges of a role", Args: command.Args("NAME", "PRIVILEGES"),
		Example: "  sauh role set Watcher VM.Audit,VM.Console\n  sauh role set Watcher VM.Console --append",
	}
	more := cmd.Flags().Bool("append", false, "add to the existing privileges instead of replacing them")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.SetRole(ctx, args[0], args[1], *more); err != nil {
			return err
		}
		env.Say("role %s updated", args[0])
		return nil
	})
	return cmd
}

func poolCommand(env *command.Env) *cobra.Command {
	return command.Group("pool", "Manage resource pools",
		"  sauh pool create shop\n  sauh pool add shop --guests 100,101\n  sauh acl add /pool/shop joe@pve PVEVMAdmin",
		poolList(env), poolCreate(env), poolChange(env, "add", "Add guests and storages to a pool", false),
		poolChange(env, "take", "Remove guests and storages from a pool", true),
		poolQuota(env), poolSetup(env), poolTeardown(env),
		removeCommand(env, "pool", "NAME", "shop", "Delete an empty pool and its ACL entries",
			(*client.Client).RemovePool))
}

func poolList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list [NAME]", Short: "List pools or the members of a pool",
		Example: "  sauh pool list\n  sauh pool list shop", Args: command.OptionalArgs(0, "NAME"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(args) > 0 {
			p, err := c.Pool(ctx, args[0])
			if err != nil {
				return err
			}
			return out.Print(p, func(w io.Writer) {
				for _, member := range p.Members {
					_, _ = io.WriteString(w, member.ID+"\n") // a failed write to standard output cannot be reported
				}
			})
		}
		pools, err := c.Pools(ctx)
		if err != nil {
			return err
		}
		return out.Print(pools, func(w io.Writer) {
			rows := [][]string{{"POOL", "COMMENT"}}
			for _, p := range pools {
				rows = append(rows, []string{p.Name, p.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func poolCreate(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a pool", Example: "  sauh pool create shop\n  sauh pool create shop/web",
		Args: command.Args("NAME"),
	}
	comment := cmd.Flags().String("comment", "", "comment")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.AddPool(ctx, args[0], *comment); err != nil {
			return err
		}
		env.Say("pool %s created", args[0])
		return nil
	})
	return cmd
}

// checkGuestsExist fails if an ID belongs to no guest.
func checkGuestsExist(ctx context.Context, c *client.Client, guests []string) error {
	for _, word := range guests {
		id, err := model.ParseVMID(word)
		if err != nil {
			return err
		}
		if _, err := c.Guest(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func poolChange(env *command.Env, verb, short string, remove bool) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " NAME", Short: short, Example: "  sauh pool " + verb + " shop --guests 100,101 --storages nas",
		Args: command.Args("NAME"),
	}
	guests := cmd.Flags().StringSlice("guests", nil, "comma-separated list of guest IDs")
	storages := cmd.Flags().StringSlice("storages", nil, "comma-separated list of storages")
	var move bool
	if !remove {
		cmd.Flags().BoolVar(&move, "move", false, "take the guests from the pools that they are in")
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if len(*guests)+len(*storages) == 0 {
			return command.UsageError(cmd, "nothing to change: specify --guests or --storages")
		}
		if !remove { // the API accepts any ID, as Proxmox VE's does
			if err := checkGuestsExist(ctx, c, *guests); err != nil {
				return err
			}
		}
		if err := c.ChangePool(ctx, args[0], strings.Join(*guests, ","), strings.Join(*storages, ","), remove,
			move); err != nil {
			return err
		}
		env.Say("pool %s updated", args[0])
		return nil
	})
	return cmd
}
