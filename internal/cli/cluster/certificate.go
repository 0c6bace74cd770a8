package cluster

import (
	"context"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func nodeCertificate(env *command.Env) *cobra.Command {
	return command.Group("certificate", "Manage node certificates",
		"  sauh node certificate set n1 --chain fullchain.pem --key privkey.pem\n  sauh node certificate remove n1",
		certificateSet(env), certificateRemove(env), certificateRenew(env), certificateOrder(env),
		certificateRevoke(env))
}

func certificateSet(env *command.Env) *cobra.Command {
	var chain, key string
	cmd := &cobra.Command{
		Use: "set NODE", Short: "Install a custom TLS certificate on a node",
		Long: `The certificate takes effect immediately for the fully qualified domain names that it contains.
Clients that connect by IP address or short host name, including the other nodes, still receive the
cluster certificate.

Run the command again after renewing the certificate. Without --key, the existing key is used.`,
		Example: "  sauh node certificate set n1 --chain fullchain.pem --key privkey.pem", Args: command.Args("NODE"),
	}
	cmd.Flags().StringVar(&chain, "chain", "", "PEM file with the node certificate and its chain")
	cmd.Flags().StringVar(&key, "key", "", "PEM file with the private key")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if chain == "" {
			return command.UsageError(cmd, "specify the certificate file with --chain FILE")
		}
		var texts [2]string
		for i, file := range []string{chain, key} {
			if file == "" {
				continue
			}
			text, err := command.ReadTextFile(file)
			if err != nil {
				return err
			}
			texts[i] = text
		}
		if err := c.SetCertificate(ctx, args[0], texts[0], texts[1]); err != nil {
			return err
		}
		env.Say("custom certificate installed on node %s", args[0])
		return nil
	})
	return cmd
}

func certificateRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove NODE", Short: "Remove the custom TLS certificate from a node",
		Example: "  sauh node certificate remove n1", Args: command.Args("NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveCertificate(ctx, args[0]); err != nil {
				return err
			}
			env.Say("node %s now uses the cluster certificate", args[0])
			return nil
		}),
	}
}

func certificateRenew(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "renew [NODE]", Short: "Renew a node's certificate from the cluster CA",
		Args:    command.OptionalArgs(0, "NODE"),
		Example: "  sauh node certificate renew\n  sauh node certificate renew n2",
		Long: `Nodes renew their certificates by themselves, a year before expiry. This command renews that of NODE,
or of this node, now. The key stays the same, and nothing restarts.

The certificate's fingerprint changes, so clients that have pinned it must log in again.`,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if len(args) == 0 {
				st, err := c.ClusterStatus(ctx)
				if err != nil {
					return err
				}
				args = []string{st.Local}
			}
			expires, err := c.RenewCertificate(ctx, args[0])
			if err != nil {
				return err
			}
			env.Say("renewed the certificate of node %s; it expires on %s", args[0], env.FormatTime(expires))
			return nil
		}),
	}
}
