package access

import (
	"cmp"
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// directoryFlags are the settings of LDAP and Active Directory realms.
func directoryFlags(f *pflag.FlagSet) {
	for _, flag := range [][2]string{
		{"server1", "name or address of the directory server"},
		{"server2", "server to use when the first one fails"},
		{"port", "port of the servers (default: 636 for ldaps, otherwise 389)"},
		{"mode", "ldaps, ldap+starttls, or ldap without encryption (default: ldap+starttls)"},
		{"capath", "file or directory with the CA certificates, on every node (default: the system's)"},
		{"cert", "file with a client certificate, on every node"},
		{"certkey", "file with the key of the client certificate"},
		{"sslversion", "oldest TLS version to accept: tlsv1_2 or tlsv1_3"},
		{"domain", "Active Directory domain, such as example.com"},
		{"base-dn", "entry below which the users are, such as ou=people,dc=example,dc=com"},
		{"bind-dn", "account that searches the directory (default: anonymous)"},
		{"user-attr", "attribute with the user name, such as uid (default for ad: sAMAccountName)"},
		{"user-classes", "object classes of users (default: inetorgperson,posixaccount,person,user)"},
		{"filter", "LDAP filter that selects the users to sync"},
		{"group-dn", "entry below which the groups are (default: the base DN)"},
		{"group-classes", "object classes of groups (default: groupOfNames,group,univentionGroup,ipausergroup)"},
		{"group-filter", "LDAP filter that selects the groups to sync"},
		{"group-name-attr", "attribute with the group name (default: cn)"},
		{"sync-attributes", "attributes to sync, such as email=mail,comment=description"},
		{"sync-defaults-options", "default options of a sync, such as scope=both,remove-vanished=entry"},
	} {
		f.String(flag[0], "", flag[1])
	}
	f.Bool("verify", true, "verify the server's certificate")
	f.Bool("case-sensitive", true, "require users to type their name in the same letter case")
	f.Bool("check-connection", false, "refuse the settings unless the server accepts them")
}

// realmParam returns the API's name of a flag. Some have underscores there.
func realmParam(flag string) string {
	const underscored = " base-dn bind-dn user-attr user-classes group-dn group-classes group-filter group-name-attr " +
		"sync-attributes "
	if strings.Contains(underscored, " "+flag+" ") {
		return strings.ReplaceAll(flag, "-", "_")
	}
	return flag
}

func syncFlags(f *pflag.FlagSet) {
	f.String("scope", "", "what to sync: users, groups or both (default: the realm's setting, or both)")
	f.String("remove-vanished", "", "what to remove if the directory no longer has it: entry, acl, properties, "+
		"several separated by ';', or none")
	f.Bool("enable-new", true, "let new users log in at once")
}

func realmSync(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "sync NAME", Short: "Copy the users and groups of an LDAP or Active Directory realm",
		Args: command.Args("NAME"),
		Long: "The directory's group ops becomes ops-NAME. A sync that fails changes nothing. " +
			"Users who have left the\n" +
			"directory stay in the list until a sync with --remove-vanished entry deletes them.",
		Example: "  sauh realm sync corp --dry-run\n  sauh realm sync corp --remove-vanished entry",
	}
	syncFlags(cmd.Flags())
	cmd.Flags().Bool("dry-run", false, "only show the changes")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		upid, err := c.SyncRealm(ctx, args[0], givenFlags(cmd))
		if err != nil {
			return err
		}
		return env.PrintTask(ctx, c, upid, "sync", command.Messages())
	})
	return cmd
}

func realmJob(env *command.Env) *cobra.Command {
	flags := func(cmd *cobra.Command) {
		syncFlags(cmd.Flags())
		cmd.Flags().String("schedule", "", "when to sync, such as hourly, */15 or 'mon..fri 06:00'")
		cmd.Flags().Bool("enabled", true, "run the job")
		cmd.Flags().String("comment", "", "comment")
	}
	add := &cobra.Command{
		Use: "add ID", Short: "Sync a realm on a schedule", Args: command.Args("ID"),
		Example: "  sauh realm job add corp-sync --realm corp --schedule hourly --remove-vanished entry",
	}
	flags(add)
	add.Flags().String("realm", "", "realm to sync")
	add.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v := givenFlags(add)
		if !v.Has("realm") || !v.Has("schedule") {
			return command.UsageError(add, "%s needs --realm and --schedule", add.CommandPath())
		}
		if err := c.AddSyncJob(ctx, args[0], v); err != nil {
			return err
		}
		env.Say("realm job %s added", args[0])
		return nil
	})
	set := &cobra.Command{
		Use: "set ID", Short: "Update a sync job", Args: command.Args("ID"),
		Example: "  sauh realm job set corp-sync --enabled=false",
	}
	flags(set)
	set.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v := givenFlags(set)
		if len(v) == 0 {
			return command.UsageError(set, "nothing to change: specify a setting")
		}
		job, err := c.SyncJob(ctx, args[0])
		if err != nil {
			return err
		}
		v.Set("schedule", cmp.Or(v.Get("schedule"), job.Schedule))
		if err := c.SetSyncJob(ctx, args[0], v); err != nil {
			return err
		}
		env.Say("realm job %s updated", args[0])
		return nil
	})
	return command.Group("job", "Manage scheduled syncs of realms", add.Example, realmJobList(env), add, set,
		removeCommand(env, "realm job", "ID", "corp-sync", "Delete a sync job", (*client.Client).RemoveSyncJob))
}

func realmJobList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List sync jobs", Example: "  sauh realm job list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	when := func(unix int64) string {
		if unix == 0 {
			return "-"
		}
		return env.FormatTime(unix)
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.SyncJobs(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"ID", "REALM", "SCHEDULE", "LAST RUN", "NEXT RUN", "ERROR"}}
			for _, j := range list {
				rows = append(rows, []string{j.ID, j.Realm, j.Schedule, when(j.LastRun), when(j.NextRun), j.Error})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}
