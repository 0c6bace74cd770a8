// Package daemon implements the commands that run a node's two daemons, and the hidden commands that run their child
// processes. `sauh agent` runs the store (the cluster's etcd), the API and the guests. `sauh guard` is the self-fencing
// daemon: it holds the watchdog, and freezes or kills HA-managed guests when the node's lease runs out.
//
// It is the only command package that imports the daemons' drivers. Start reading at [Commands].
package daemon

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/host/tunnel"
	"sauh.dev/sauh/internal/storage/drivers"
	"sauh.dev/sauh/internal/vm/tpmproxy"
)

// Daemons holds the entry points of the daemons. Package main supplies them, so that tests of the command line do not
// link the agent and etcd.
type Daemons struct {
	// Agent and Guard run the two daemons until ctx is done.
	Agent func(ctx context.Context, configPath string) error
	Guard func(ctx context.Context, o GuardOptions) error
	// Hold keeps the watchdog open on behalf of the guard that listens on socket.
	Hold func(socket string) error
	// Backup runs one backup operation that the agent requests.
	Backup func(ctx context.Context, in io.Reader, out io.Writer) error
}

// Commands returns the top-level commands that run the daemons.
func Commands(d Daemons) []*cobra.Command {
	return []*cobra.Command{agentCommand(d), guardCommand(d)}
}

func agentCommand(d Daemons) *cobra.Command {
	config := "/etc/sauh/agent.json"
	cmd := &cobra.Command{
		Use: "agent", Short: "Run the node agent",
		Long: "The agent is a member of the configuration store, runs this node's guests and serves the API.\n" +
			"Guests keep running when the agent stops, and the agent reattaches to them when it restarts.",
		Example: "  sauh agent --config /etc/sauh/agent.json", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return d.Agent(cmd.Context(), config)
		},
	}
	cmd.Flags().StringVar(&config, "config", config, "configuration file with the node's name, addresses and bridge")
	cmd.AddCommand(agentProbe(), agentUnmount(), agentTunnel(), agentRelay(), agentTPM(), agentBackup(d))
	return cmd
}

// agentBackup is the child process that moves the data of a backup or a restore.
func agentBackup(d Daemons) *cobra.Command {
	return &cobra.Command{
		Use: "backup", Hidden: true, Short: "Run the backup operation on standard input", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return d.Backup(cmd.Context(), cmd.InOrStdin(), cmd.OutOrStdout())
		},
	}
}

// agentProbe is the child process that the agent starts for each storage, so that a hung storage blocks only that
// process.
func agentProbe() *cobra.Command {
	return &cobra.Command{
		Use: "probe PLACE NAME", Hidden: true, Short: "Probe a storage once for each line on standard input",
		Args: command.Args("PLACE", "NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			place, name := args[0], args[1]
			return health.Serve(cmd.InOrStdin(), cmd.OutOrStdout(), func(ctx context.Context) error {
				return drivers.Probe(ctx, place, name, func(path string) error { return health.ProbeDir(path, name) })
			})
		},
	}
}

// agentUnmount is the child process that the agent starts for each mount of the configuration file system.
func agentUnmount() *cobra.Command {
	return &cobra.Command{
		Use: "unmount DIRECTORY NAME", Hidden: true,
		Short: "Unmount the configuration file system when the agent hangs or exits",
		Args:  command.Args("DIRECTORY", "NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return configfs.Unmounter(cmd.InOrStdin(), args[0], args[1], configfs.PingTimeout)
		},
	}
}

// agentTunnel is the child process that the agent starts on each side of a post-copy migration.
func agentTunnel() *cobra.Command {
	return &cobra.Command{
		Use: "tunnel", Hidden: true, Short: "Tunnel a migration stream to another node", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error { return tunnel.Main(cmd.Context()) },
	}
}

// agentRelay is the child process that the agent starts on each side of any other encrypted live migration.
func agentRelay() *cobra.Command {
	return &cobra.Command{
		Use: "relay", Hidden: true, Short: "Encrypt or decrypt the connections of a migration", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error { return tunnel.RelayMain(cmd.Context()) },
	}
}

// agentTPM is the child process that the agent starts for a TPM whose state is replicated synchronously.
func agentTPM() *cobra.Command {
	return &cobra.Command{
		Use: "tpm", Hidden: true, Short: "Save the state of a TPM before it responds", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error { return tpmproxy.Main(cmd.Context()) },
	}
}

func guardCommand(d Daemons) *cobra.Command {
	o := GuardOptions{Socket: guard.DefaultSocket, Watchdog: guard.AutoWatchdog, CgroupRoot: "/sys/fs/cgroup"}
	cmd := &cobra.Command{
		Use: "guard", Short: "Run the node's fencing guard",
		Long: "The guard freezes HA-managed guests when this node's lease expires. It is the only process that\n" +
			"feeds the hardware watchdog, so killing it resets the node unless it runs with --watchdog none.",
		Example: "  sauh guard --watchdog none", Args: command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return d.Guard(cmd.Context(), o)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.Socket, "socket", o.Socket, "socket on which the guard listens for the agent")
	f.StringVar(&o.Watchdog, "watchdog", o.Watchdog, "watchdog device, auto for the best of /dev/watchdog*, or none")
	f.StringVar(&o.CgroupRoot, "cgroup-root", o.CgroupRoot, "cgroup v2 mount point")
	cmd.AddCommand(guardHold(d))
	return cmd
}

// guardHold is the guard's child process that keeps the watchdog open.
func guardHold(d Daemons) *cobra.Command {
	var socket string
	cmd := &cobra.Command{
		Use: "hold", Hidden: true, Short: "Keep the guard's watchdog open", Args: command.Args(),
		RunE: func(*cobra.Command, []string) error {
			return d.Hold(socket)
		},
	}
	cmd.Flags().StringVar(&socket, "socket", guard.DefaultSocket, "path of the guard socket")
	return cmd
}

// GuardOptions holds the flags of `sauh guard`.
type GuardOptions struct {
	Socket     string
	Watchdog   string // device, or "none"
	CgroupRoot string
}
