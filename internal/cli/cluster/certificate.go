package cli

import (
	"context"
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
)

func (m *Main) nodeCertificate() *cobra.Command {
	return group("certificate", "Give a node a certificate that browsers know",
		"  sauh node certificate set n1 --chain fullchain.pem --key privkey.pem\n  sauh node certificate remove n1", m.certificateSet(), m.certificateRemove())
}

func (m *Main) certificateSet() *cobra.Command {
	var chain, key string
	cmd := &cobra.Command{
		Use: "set NODE", Short: "Show a certificate of one's own to who asks for the node by its name",
		Long: "It counts at once, for the names with a domain that stand in it. Whoever asks for the node by address or by its plain name, as the other nodes do, sees the cluster's certificate as before.\n" +
			"Repeat the command when the certificate was renewed; without --key it belongs to the key that the node has.",
		Example: "  sauh node certificate set n1 --chain fullchain.pem --key privkey.pem", Args: takes("NODE"),
	}
	cmd.Flags().StringVar(&chain, "chain", "", "file with the node's certificate, and those behind it, as PEM")
	cmd.Flags().StringVar(&key, "key", "", "file with its private key, as PEM")
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if chain == "" {
			return usageError(cmd, "give the file with the certificate: --chain FILE")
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
		m.say("node %s has a certificate of its own", args[0])
		return nil
	})
	return cmd
}

func (m *Main) certificateRemove() *cobra.Command {
	return &cobra.Command{
		Use: "remove NODE", Short: "Show the cluster's certificate to everybody again", Example: "  sauh node certificate remove n1", Args: takes("NODE"),
		RunE: m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveCertificate(ctx, args[0]); err != nil {
				return err
			}
			m.say("node %s shows the cluster's certificate", args[0])
			return nil
		}),
	}
}
