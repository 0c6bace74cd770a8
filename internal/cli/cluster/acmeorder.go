package cluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/url"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/acmeconf"
)

func orderFlags(cmd *cobra.Command) *api.ACMEOrder {
	var o api.ACMEOrder
	cmd.Flags().StringVar(&o.Account, "account", "", "ACME account (default: default)")
	cmd.Flags().StringVar(&o.Plugin, "plugin", "", "DNS plugin (default: answer an HTTP challenge on port 80)")
	cmd.Flags().StringVar(&o.Alias, "alias", "", "domain to which a CNAME delegates the DNS challenge")
	return &o
}

func certificateOrder(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "order NODE", Short: "Order a trusted certificate for a node by ACME", Args: command.Args("NODE"),
		Long:    "The domains are saved in the node's options, and the certificate is renewed automatically.",
		Example: "  sauh node certificate order n1 --domain n1.example.com\n  sauh node certificate order n1 --force",
	}
	o := orderFlags(cmd)
	domains := cmd.Flags().StringSlice("domain", nil,
		"DNS name of the node; repeat it for several (default: the saved ones)")
	force := cmd.Flags().Bool("force", false, "replace the node's present certificate")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		switch {
		case len(*domains) > acmeconf.MaxDomains:
			return command.UsageError(cmd, "a node has at most %d domains", acmeconf.MaxDomains)
		case len(*domains) == 0 && *o != api.ACMEOrder{}:
			return command.UsageError(cmd, "--account, --plugin and --alias need --domain")
		case len(*domains) > 0:
			v, err := nodeOptions(*o, *domains)
			if err == nil {
				err = c.SetNodeConfig(ctx, args[0], v)
			}
			if err != nil {
				return err
			}
		}
		err := followTask(ctx, env, c, "order", "certificate installed on node "+args[0], func() (string, error) {
			return c.OrderNodeCertificate(ctx, args[0], *force)
		})
		if err != nil && len(*domains) > 0 {
			return fmt.Errorf("%w (the node has saved the new domains, and uses them for renewals)", err)
		}
		return err
	})
	return cmd
}

// nodeOptions returns the change that replaces all ACME options of a node.
func nodeOptions(o api.ACMEOrder, domains []string) (url.Values, error) {
	account, keys := cmp.Or(o.Account, acmeconf.DefaultAccount), acmeconf.NodeKeys()[1:]
	v := url.Values{"acme": {"account=" + account}, "delete": {strings.Join(keys[len(domains):], ",")}}
	for i, name := range domains {
		d, err := acmeconf.NewDomain("--domain", name, o.Plugin, o.Alias)
		if err != nil {
			return nil, err
		}
		v.Set(keys[i],
			strings.TrimSuffix(fmt.Sprintf("domain=%s,plugin=%s,alias=%s", d.Name, d.Plugin, d.Alias), ",alias="))
	}
	return v, acmeconf.CheckID("--account", account)
}

func certificateRevoke(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "revoke NODE", Short: "Revoke and remove a node's ACME certificate", Args: command.Args("NODE"),
		Example: "  sauh node certificate revoke n1",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return followTask(ctx, env, c, "revocation", "node "+args[0]+
				" now uses the cluster certificate", func() (string, error) {
				return c.RevokeNodeCertificate(ctx, args[0])
			})
		}),
	}
}

func clusterCertificate(env *command.Env) *cobra.Command {
	order := &cobra.Command{
		Use: "order", Short: "Order a trusted certificate for the cluster's name by ACME", Args: command.Args(),
		Long: "The name is that of 'sauh cluster address set --name'. All nodes present the certificate, " +
			"and the holder\n" +
			"of the address renews it automatically.",
		Example: "  sauh cluster certificate order\n  sauh cluster certificate order --plugin dns",
	}
	o := orderFlags(order)
	order.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		return followTask(ctx, env, c, "order", "certificate installed on all nodes", func() (string, error) {
			return c.OrderClusterCertificate(ctx, *o)
		})
	})
	show := &cobra.Command{
		Use: "show", Short: "Show the certificate of the cluster's name", Example: "  sauh cluster certificate show",
		Args: command.Args(),
	}
	out := env.OutputFlag(show)
	show.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		cert, err := c.ClusterCertificate(ctx)
		if err != nil {
			return err
		}
		return out.Print(cert, func(w io.Writer) {
			if len(cert.Names) == 0 {
				fmt.Fprintln(w, "the cluster's name has no trusted certificate; run 'sauh cluster certificate order'")
				return
			}
			output.Fields(w, "Name", strings.Join(cert.Names, ", "), "Issuer", cert.Issuer, "Expires",
				env.FormatTime(cert.NotAfter),
				"Renewal", env.FormatTime(cert.Renewal), "Account", cert.Account, "Plugin", cert.Plugin)
		})
	})
	revoke := &cobra.Command{
		Use: "revoke", Short: "Revoke and remove the certificate of the cluster's name", Args: command.Args(),
		Example: "  sauh cluster certificate revoke",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			return followTask(ctx, env, c, "revocation", "certificate removed", func() (string, error) {
				return c.RevokeClusterCertificate(ctx)
			})
		}),
	}
	return command.Group("certificate", "Manage the trusted certificate of the cluster's name", order.Example, order,
		show, revoke)
}
