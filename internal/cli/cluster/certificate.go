package cluster

import (
	"context"
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func nodeCertificate(env *command.Env) *cobra.Command {
	return command.Group("certificate", "Give a node a certificate that browsers know",
		"  sauh node certificate set n1 --chain fullchain.pem --key privkey.pem\n  sauh node certificate remove n1", certificateSet(env), certificateRemove(env))
}

func certificateSet(env *command.Env) *cobra.Command {
	var chain, key string
	cmd := &cobra.Command{
		Use: "set NODE", Short: "Show a certificate of one's own to who asks for the node by its name",
		Long: "It counts at once, for the names with a domain that stand in it. Whoever asks for the node by address or by its plain name, as the other nodes do, sees the cluster's certificate as before.\n" +
			"Repeat the command when the certificate was renewed; without --key it belongs to the key that the node has.",
		Example: "  sauh node certificate set n1 --chain fullchain.pem --key privkey.pem", Args: command.Args("NODE"),
	}
	cmd.Flags().StringVar(&chain, "chain", "", "file with the node's certificate, and those behind it, as PEM")
	cmd.Flags().StringVar(&key, "key", "", "file with its private key, as PEM")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if chain == "" {
			return command.UsageError(cmd, "give the file with the certificate: --chain FILE")
		}
		var texts [2]string
		for i, file := range []string{chain, key} {
			if file == "" {
				continue
			}
			text, err := os.ReadFile(file)
			if err != nil {
				return err
			}
			texts[i] = string(text)
		}
		if err := c.SetCertificate(ctx, args[0], texts[0], texts[1]); err != nil {
			return err
		}
		env.Say("node %s has a certificate of its own", args[0])
		return nil
	})
	return cmd
}

func certificateRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove NODE", Short: "Show the cluster's certificate to everybody again", Example: "  sauh node certificate remove n1", Args: command.Args("NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveCertificate(ctx, args[0]); err != nil {
				return err
			}
			env.Say("node %s shows the cluster's certificate", args[0])
			return nil
		}),
	}
}
