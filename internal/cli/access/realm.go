package access

import (
	"context"
	"fmt"
	"io"
	"net/url"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func realmCommand(env *command.Env) *cobra.Command {
	return command.Group("realm", "Manage where users log in: in the cluster, at its nodes, or at an OpenID Connect provider",
		"  sauh realm add corp --issuer-url https://login.example.com --client-id sauh --client-key-stdin <file\n  sauh login https://n1:8006 --realm corp",
		realmList(env), realmAdd(env), realmSet(env), remover(env, "realm", "NAME", "corp", "Forget a provider; its users stay and cannot log in", (*client.Client).RemoveRealm))
}

func realmList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the realms", Example: "  sauh realm list", Args: command.Args()}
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

// realmFlags are called as the API calls them. What they return are the settings that were given.
func realmFlags(env *command.Env, cmd *cobra.Command) func() (url.Values, error) {
	f := cmd.Flags()
	f.String("issuer-url", "", "address of the provider, to which it adds /.well-known/openid-configuration itself")
	f.String("client-id", "", "the name by which the provider knows this cluster")
	f.String("scopes", "", "what the provider is asked for besides openid (default: email profile)")
	f.String("prompt", "", "whether the provider asks again: none, login, consent or select_account")
	f.Bool("autocreate", false, "make a user of whoever logs in for the first time; rights are given by 'sauh acl'")
	f.String("groups-claim", "", "the claim that has the user's groups; group ops is ops-NAME here")
	f.Bool("groups-autocreate", false, "make the groups that there are none of")
	f.Bool("groups-overwrite", false, "take users out of all groups that the provider does not name")
	f.Bool("query-userinfo", true, "ask the provider for more than what stands in its signed answer")
	f.Bool("default", false, "have login pages offer it first")
	f.String("comment", "", "a note, which login pages show")
	secret := f.Bool("client-key-stdin", false, "read from standard input the secret by which the provider knows this cluster")
	return func() (url.Values, error) {
		v := url.Values{}
		f.Visit(func(flag *pflag.Flag) {
			switch value := flag.Value.String(); {
			case flag.Name == "client-key-stdin" || flag.Name == "delete":
			case value == "true":
				v.Set(flag.Name, "1")
			case value == "false":
				v.Set(flag.Name, "0")
			default:
				v.Set(flag.Name, value)
			}
		})
		if !*secret {
			return v, nil
		}
		key, err := env.ReadSecret("client key")
		v.Set("client-key", key)
		return v, err
	}
}

func realmAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Have the users of an OpenID Connect provider log in", Args: command.Args("NAME"),
		Long: "Register the cluster at the provider first, as a web application with the addresses that its users come back to: that of the web interface they use, and\n" +
			fmt.Sprintf("http://localhost:%d/", loginPort) + " for 'sauh login'. The provider gives it an id, and most also a key.",
		Example: "  sauh realm add corp --issuer-url https://login.example.com --client-id sauh --client-key-stdin --username-claim username --autocreate <file",
	}
	settings := realmFlags(env, cmd)
	cmd.Flags().String("username-claim", "", "the claim that names the user: subject, username, email or another; it cannot be changed later (default: subject)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := settings()
		if err != nil {
			return err
		}
		if v.Get("issuer-url") == "" || v.Get("client-id") == "" {
			return command.UsageError(cmd, "%s needs --issuer-url and --client-id", cmd.CommandPath())
		}
		if err := c.AddRealm(ctx, args[0], v); err != nil {
			return err
		}
		env.Say("realm %s added; 'sauh acl add' gives its users or groups rights", args[0])
		return nil
	})
	return cmd
}

func realmSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "set NAME", Short: "Change a realm", Example: "  sauh realm set corp --autocreate=false --delete prompt", Args: command.Args("NAME")}
	settings := realmFlags(env, cmd)
	remove := cmd.Flags().String("delete", "", "settings that shall be as if they had never been given, with commas")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := settings()
		if err != nil {
			return err
		}
		if *remove != "" {
			v.Set("delete", *remove)
		}
		if len(v) == 0 {
			return command.UsageError(cmd, "nothing to change: give a setting, or --delete")
		}
		if err := c.SetRealm(ctx, args[0], v); err != nil {
			return err
		}
		env.Say("realm %s changed", args[0])
		return nil
	})
	return cmd
}
