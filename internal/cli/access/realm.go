package access

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func realmCommand(env *command.Env) *cobra.Command {
	return command.Group("realm", "Manage authentication realms",
		"  sauh realm add corp --issuer-url https://login.example.com --client-id sauh --client-key-stdin <file\n"+
			"  sauh login https://n1:8006 --realm corp",
		realmList(env), realmAdd(env), realmSet(env), realmSync(env), realmJob(env),
		removeCommand(env, "realm", "NAME", "corp", "Delete a realm; its users are kept but cannot log in",
			(*client.Client).RemoveRealm))
}

func realmList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List realms", Example: "  sauh realm list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.Realms(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"REALM", "TYPE", "DEFAULT", "COMMENT"}}
			for _, r := range list {
				rows = append(rows, []string{r.Name, r.Type, output.YesNo(r.Default != 0), r.Comment})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// realmFlags adds flags that are named after the API's parameters. The returned function returns the given settings.
func realmFlags(env *command.Env, cmd *cobra.Command) func() (url.Values, error) {
	f := cmd.Flags()
	f.String("issuer-url", "", "issuer URL of the provider, without /.well-known/openid-configuration")
	f.String("client-id", "", "client ID of this cluster at the provider")
	f.String("scopes", "", "scopes to request in addition to openid (default: email profile)")
	f.String("prompt", "", "whether the provider prompts the user again: none, login, consent or select_account")
	f.Bool("autocreate", false, "create users on their first login; grant permissions with 'sauh acl'")
	f.String("groups-claim", "", "claim that lists the user's groups; provider group ops maps to ops-NAME")
	f.Bool("groups-autocreate", false, "create groups that do not exist")
	f.Bool("groups-overwrite", false, "remove users from all groups that the provider does not list")
	f.Bool("query-userinfo", true, "query the userinfo endpoint for claims beyond those in the ID token")
	f.Bool("default", false, "make this the default realm on login pages")
	f.String("comment", "", "comment shown on login pages")
	secret := f.Bool("client-key-stdin", false, "read the client secret from standard input")
	directoryFlags(f)
	password := f.Bool("password-stdin", false, "read the password of the bind DN from standard input")
	return func() (url.Values, error) {
		v := givenFlags(cmd, "client-key-stdin", "password-stdin", "delete")
		param, what := "client-key", "client key"
		switch {
		case *secret && *password:
			return nil, command.UsageError(cmd,
				"--client-key-stdin is for OpenID Connect, and --password-stdin for a directory")
		case *password:
			param, what = "password", "bind password"
		case !*secret:
			return v, nil
		}
		value, err := env.ReadSecret(what)
		v.Set(param, value)
		return v, err
	}
}

// givenFlags returns the command's own flags that are set, other than except, as API parameters.
func givenFlags(cmd *cobra.Command, except ...string) url.Values {
	v := url.Values{}
	cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		value := flag.Value.String()
		if flag.Value.Type() == "bool" {
			value = map[string]string{"true": "1", "false": "0"}[value]
		}
		if flag.Changed && !slices.Contains(except, flag.Name) {
			v.Set(realmParam(flag.Name), value)
		}
	})
	return v
}

func realmAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Add an OpenID Connect, LDAP or Active Directory realm", Args: command.Args("NAME"),
		Long: "For OpenID Connect, first register the cluster with the provider as a web application. " +
			"It issues a client ID\n" +
			"and usually a client key. Add two redirect URLs: the URL of the web interface, and\n" +
			fmt.Sprintf("http://localhost:%d/", loginPort) + " for 'sauh login'.\n\n" +
			"An LDAP realm needs --server1, --base-dn and --user-attr, and an Active Directory realm --server1 and\n" +
			"--domain. Their users can log in after 'sauh realm sync' or 'sauh user add'. By default, " +
			"the connection\n" +
			"uses StartTLS and verifies the server's certificate; name a private CA with --capath.",
		Example: "  sauh realm add corp --issuer-url https://login.example.com --client-id sauh --client-key-stdin " +
			"--username-claim username --autocreate <file\n" +
			"  sauh realm add lab --type ldap --server1 ldap.example.com --base-dn dc=example,dc=com " +
			"--user-attr uid\n" +
			"  sauh realm add office --type ad --server1 dc1.example.com --domain example.com --bind-dn " +
			"sauh@example.com --password-stdin <file",
	}
	settings := realmFlags(env, cmd)
	typ := cmd.Flags().String("type", "openid", "openid, ldap or ad")
	cmd.Flags().String("username-claim", "", "claim used as the user name: subject, username, "+
		"email or another claim; cannot be changed later (default: subject)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := settings()
		if err != nil {
			return err
		}
		if *typ == "openid" && v.Has("server1") {
			return command.UsageError(cmd, "a directory needs --type ldap or --type ad")
		}
		if *typ == "openid" && (v.Get("issuer-url") == "" || v.Get("client-id") == "") {
			return command.UsageError(cmd, "%s needs --issuer-url and --client-id", cmd.CommandPath())
		}
		if err := c.AddRealm(ctx, args[0], v); err != nil {
			return err
		}
		if *typ != "openid" {
			env.Say("realm %s added; run 'sauh realm sync %s' to copy its users and groups", args[0], args[0])
			return nil
		}
		env.Say("realm %s added; run 'sauh acl add' to grant permissions to its users or groups", args[0])
		return nil
	})
	return cmd
}

func realmSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Update a realm", Example: "  sauh realm set corp --autocreate=false --delete prompt",
		Args: command.Args("NAME"),
	}
	settings := realmFlags(env, cmd)
	remove := cmd.Flags().String("delete", "", "comma-separated list of settings to reset to their defaults")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := settings()
		if err != nil {
			return err
		}
		if *remove != "" {
			names := strings.Split(*remove, ",")
			for i := range names {
				names[i] = realmParam(names[i])
			}
			v.Set("delete", strings.Join(names, ","))
		}
		if len(v) == 0 {
			return command.UsageError(cmd, "nothing to change: specify a setting or --delete")
		}
		if err := c.SetRealm(ctx, args[0], v); err != nil {
			return err
		}
		env.Say("realm %s updated", args[0])
		return nil
	})
	return cmd
}
