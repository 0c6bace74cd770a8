// Package lab implements the commands for testing and measuring: `sauh lab` (a test cluster on one host), `sauh sim`
// (the fault simulator), `sauh study` (experiments with a report) and `sauh bench`. It is the only command package that
// imports the lab and the simulator. Start reading at [Commands].
package lab

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/system"
)

// Commands returns the top-level commands for the lab, the simulator, the study and the benchmarks. If enter is nil,
// they use the host's programs instead of those of the lab's Debian system.
func Commands(env *command.Env, enter EnterSystem) []*cobra.Command {
	if enter == nil {
		enter = func(...string) error { return system.ErrUnavailable }
	}
	cmd := labCommand()
	cmd.AddCommand(imageCommand(), probeCommand(), demoCommand(env.Version), labSystem(enter))
	all := []*cobra.Command{cmd, simCommand(env), studyCommand(env), benchCommand(env)}
	runInSystem(enter, all)
	return all
}

// labCommand is `sauh lab`: a test cluster on one Linux host.
func labCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Run a test cluster on one host, with simulated switches, power and watchdogs",
	}
	name := cmd.PersistentFlags().String("name", lab.DefaultName, "lab name")
	cmd.AddCommand(
		labUp(name), labDown(name), labStatus(name), labExec(name),
		labPower(name), labLink(name), labBMC(name), labPartition(name), labQuickstart(name),
		labServe(name), labInternal(),
	)
	return cmd
}

func labUp(name *string) *cobra.Command {
	config := lab.Config{}
	var units []string
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Create a lab and boot its nodes",
		Args:  command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if config.Nodes < 1 {
				return command.UsageError(cmd, "--nodes must be at least 1, not %d", config.Nodes)
			}
			config.Name = *name
			for _, s := range units {
				u, err := lab.ParseUnit(s)
				if err != nil {
					return err
				}
				config.Units = append(config.Units, u)
			}
			r, err := lab.Up(cmd.Context(), config)
			if err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "lab %s is up in %s\n", r.Name(), r.Dir())
			st, err := r.Status(cmd.Context())
			for _, n := range st.Nodes {
				if n.DisksError != "" {
					fmt.Fprintf(cmd.ErrOrStderr(), "%s is missing spare disks: %s\n", n.Node, n.DisksError)
				}
			}
			return err
		},
	}
	cmd.Flags().IntVar(&config.Nodes, "nodes", lab.DefaultNodes, "number of nodes")
	cmd.Flags().IntVar(&config.Disks, "disks", 0, "number of spare 8 GiB disks in each node")
	cmd.Flags().StringVar(&config.Dir, "dir", "", "directory for the lab's data (default "+lab.StateRoot+"/NAME)")
	cmd.Flags().StringArrayVar(&units, "unit", nil,
		"run name=command instead of the guard and agent; use name! to disable restarts")
	_ = cmd.Flags().MarkHidden("unit")
	return cmd
}

func labDown(name *string) *cobra.Command {
	var keep bool
	cmd := &cobra.Command{
		Use:   "down",
		Short: "Remove a lab and all its resources, even after a crash",
		Args:  command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			removed, err := lab.Down(cmd.Context(), *name, keep)
			for _, what := range removed {
				fmt.Fprintln(cmd.OutOrStdout(), "removed", what)
			}
			if err == nil && len(removed) == 0 {
				fmt.Fprintf(cmd.OutOrStdout(), "lab %s does not exist; nothing to remove\n", *name)
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&keep, "keep-data", false, "keep node state, logs and NAS data")
	return cmd
}

func labStatus(name *string) *cobra.Command {
	var format string
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show nodes, power, links and partitions",
		Args:  command.Args(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := command.CheckOutput(cmd, format); err != nil {
				return err
			}
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			st, err := r.Status(cmd.Context())
			if err != nil {
				return err
			}
			if format != "table" {
				return output.Encode(cmd.OutOrStdout(), format, st)
			}
			return printLab(cmd.OutOrStdout(), st)
		},
	}
	cmd.Flags().StringVarP(&format, "output", "o", "table", "output format: table, json or yaml")
	return cmd
}

func printLab(w io.Writer, st lab.Status) error {
	fmt.Fprintf(w, "lab %s, up since %s, supervisor %d, %s\n\n", st.Name, st.Since.Format(time.TimeOnly), st.PID,
		st.Dir)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tPOWER\tSINCE\tRESETS\tMGMT\tCLUSTER\tWATCHDOG\tINIT\tPROCESSES")
	for _, n := range st.Nodes {
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\t%s\t%s\t%s\t%d\t%d\n", n.Node, n.Power, n.Since.Format(time.TimeOnly),
			len(n.Resets), upDown(n.Mgmt), upDown(n.Cluster), n.Watchdog, n.PID, len(n.PIDs))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(w)
	for _, n := range st.Nodes {
		if n.Why != "" {
			fmt.Fprintf(w, "%s is %s: %s\n", n.Node, n.Power, n.Why)
		}
		if n.DisksError != "" {
			fmt.Fprintf(w, "%s is missing spare disks: %s\n", n.Node, n.DisksError)
		}
		if n.Forward != "" {
			fmt.Fprintf(w, "%s serves its API at https://%s\n", n.Node, n.Forward)
		}
		for _, r := range n.Resets {
			fmt.Fprintf(w, "%s was reset at %s: %s\n", n.Node, r.At.Format(time.TimeOnly), r.Why)
		}
	}
	if st.Forward != "" {
		fmt.Fprintf(w, "the cluster address %s is forwarded to https://%s\n", lab.FloatingAddress, st.Forward)
	}
	for _, p := range st.Ports {
		fmt.Fprintln(w, p)
	}
	if st.Internet {
		fmt.Fprintln(w, "nodes and guests can connect to the host's network and the internet")
	}
	for _, d := range st.Drops {
		fmt.Fprintf(w, "dropped on %s: %s → %s\n", d.Network, d.From, d.To)
	}
	return nil
}

func upDown(up bool) string {
	if up {
		return "up"
	}
	return "down"
}

func labExec(name *string) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "exec NODE -- COMMAND [ARGUMENT...]",
		Short:   "Run a command on a node, or on the lab network (exec room)",
		Example: "  sauh lab exec n1 -- sauh cluster status\n  sauh lab exec room -- ping 10.10.1.1",
		RunE: func(cmd *cobra.Command, args []string) error {
			argv := args[min(1, len(args)):]
			if len(argv) > 0 && argv[0] == "--" {
				argv = argv[1:]
			}
			if len(argv) == 0 {
				return command.UsageError(cmd, "%s needs NODE and COMMAND", cmd.CommandPath())
			}
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			// A lab node does not know the host's users, but `sauh launch` on it looks for their SSH keys.
			if err := os.Setenv("SUDO_HOME", command.SudoHome(os.Getenv)); err != nil {
				return err
			}
			// Ctrl-C goes to the program, and must not stop this command first.
			code, err := r.RunIn(context.WithoutCancel(cmd.Context()), args[0], argv)
			if err != nil {
				return err
			}
			if code != 0 {
				os.Exit(code) // the program has printed its own error
			}
			return nil
		},
	}
	cmd.Flags().SetInterspersed(false)
	return cmd
}

func labPower(name *string) *cobra.Command {
	actions := []string{
		string(lab.PowerOn), string(lab.PowerOff), string(lab.PowerCycle), string(lab.PowerReset),
		string(lab.PowerShutdown), string(lab.PowerReboot),
	}
	return &cobra.Command{
		Use:       "power NODE on|off|cycle|reset|shutdown|reboot",
		Short:     "Control a node's power",
		Args:      command.Args("NODE", strings.Join(actions, "|")),
		ValidArgs: actions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains(actions, args[1]) {
				return fmt.Errorf("invalid power action %q: use %s", args[1], strings.Join(actions, ", "))
			}
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			res, err := r.Power(cmd.Context(), args[0], lab.PowerAction(args[1]))
			if err != nil {
				return err
			}
			printPower(cmd.OutOrStdout(), res)
			return nil
		},
	}
}

func printPower(w io.Writer, res lab.PowerResult) {
	if !res.Changed {
		fmt.Fprintf(w, "%s is already %s\n", res.Node, res.Power)
	}
	if !res.CutAt.IsZero() {
		fmt.Fprintf(w, "%s is off: all processes stopped after %.1f ms\n", res.Node, milliseconds(res.Killed))
	}
	if res.Booted > 0 {
		fmt.Fprintf(w, "%s is on: units started after %.1f ms\n", res.Node, milliseconds(res.Booted))
	}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func labLink(name *string) *cobra.Command {
	return &cobra.Command{
		Use:   "link NODE mgmt|cluster|all up|down",
		Short: "Connect or disconnect a node's network links",
		Args:  command.Args("NODE", "mgmt|cluster|all", "up|down"),
		RunE: func(cmd *cobra.Command, args []string) error {
			network, err := lab.ParseNetwork(args[1])
			if err != nil {
				return err
			}
			if args[2] != "up" && args[2] != "down" {
				return fmt.Errorf("invalid link state %q: use up or down", args[2])
			}
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			if err := r.Link(cmd.Context(), args[0], network, args[2] == "up"); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "links of %s, network %s: %s\n", args[0], args[1], args[2])
			return nil
		},
	}
}

func labBMC(name *string) *cobra.Command {
	var types []string
	cmd := &cobra.Command{
		Use:   "bmc [NODE none|hang|lie|wrong|dead|tied|late|early | config]",
		Short: "List BMCs, inject or clear a BMC fault, or print ha/fence.cfg",
		Long: `Each node has a BMC that serves Redfish and IPMI at its own address on the management network. IPMI
is provided by ipmi_sim (Debian package openipmi). The faults are:

  none   No fault.
  hang   The BMC never responds.
  lie    The BMC reports that the node is off without powering it off.
  wrong  The BMC is wired to the next node.
  dead   The BMC has no power.
  tied   The BMC loses power together with the node.
  late   Each response takes 3 s.
  early  The BMC reports that the node is off 1 s before it is.`,
		Example: "  sauh lab bmc\n  sauh lab bmc n2 hang\n  sauh lab bmc config --type ipmi",
		Args:    command.OptionalArgs(0, "NODE", "FAULT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(types) > 0 && (len(args) != 1 || args[0] != "config") {
				return command.UsageError(cmd, "--type is only valid with config")
			}
			if len(args) == 1 && args[0] != "config" {
				return fmt.Errorf("%s: specify a fault, such as `sauh lab bmc %s hang`", args[0], args[0])
			}
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			if len(args) == 2 {
				return r.BMC(cmd.Context(), args[0], lab.BMCFault(args[1]))
			}
			if len(args) == 1 {
				return printFenceConfig(cmd, r, types)
			}
			st, err := r.Status(cmd.Context())
			if err != nil {
				return err
			}
			return printBMCs(cmd.OutOrStdout(), st)
		},
	}
	cmd.Flags().StringSliceVar(&types, "type", nil,
		"with config: print only fence devices of this type, redfish or ipmi (default: both)")
	return cmd
}

func printFenceConfig(cmd *cobra.Command, r *lab.Lab, types []string) error {
	text, err := r.FenceConfig(cmd.Context(), types...)
	if err == nil {
		fmt.Fprint(cmd.OutOrStdout(), text)
	}
	return err
}

func printBMCs(w io.Writer, st lab.Status) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "NODE\tPOWER\tREDFISH\tIPMI\tFAULT\tSYSTEM UUID\tUSER\tPASSWORD")
	missing := false
	for _, n := range st.Nodes {
		if n.BMC == nil {
			continue
		}
		ipmi := n.BMC.IPMI
		if ipmi == "" {
			ipmi, missing = "-", true
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", n.Node, n.Power, n.BMC.Address, ipmi, n.BMC.Fault,
			n.BMC.UUID, lab.BMCUser, n.BMC.Password)
	}
	if err := t.Flush(); err != nil || !missing {
		return err
	}
	_, err := fmt.Fprintln(w,
		"ipmi_sim was not installed when the lab was created; to use IPMI, install openipmi and recreate the lab")
	return err
}

func labPartition(name *string) *cobra.Command {
	var p lab.Partition
	var network string
	cmd := &cobra.Command{
		Use:   "partition GROUP GROUP... | partition heal",
		Short: "Partition the network between groups of nodes, or heal all partitions",
		Long: "Drop packets between groups of nodes at the switches. A group is a list such as n2,n3. Nodes that\n" +
			"are not in any group keep all their connections. Partitions accumulate until you heal them.",
		Example: "  sauh lab partition n1 n2,n3\n  sauh lab partition --one-way n1 n2\n  sauh lab partition heal",
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if p.Network, err = lab.ParseNetwork(network); err != nil {
				return err
			}
			heal := len(args) > 0 && args[0] == "heal"
			if heal && len(args) > 1 {
				return command.UsageError(cmd, "heal removes all partitions and does not take the argument %q", args[1])
			}
			if !heal && len(args) < 2 {
				return command.UsageError(cmd, "%s needs two groups of nodes, such as n1 n2,n3, or heal",
					cmd.CommandPath())
			}
			if !heal {
				p.Groups = parseGroups(args)
			}
			r, err := lab.Open(cmd.Context(), *name)
			if err != nil {
				return err
			}
			if heal {
				if err := r.Heal(cmd.Context()); err != nil {
					return err
				}
				fmt.Fprintln(cmd.OutOrStdout(), "all partitions healed")
				return nil
			}
			if err := r.Partition(cmd.Context(), p); err != nil {
				return err
			}
			arrow := "↔"
			if p.OneWay {
				arrow = "→"
			}
			fmt.Fprintf(cmd.OutOrStdout(), "dropping packets on network %s: %s\n",
				network, strings.Join(args, " "+arrow+" "))
			return nil
		},
	}
	cmd.Flags().BoolVar(&p.OneWay, "one-way", false, "drop only packets from earlier groups to later ones")
	cmd.Flags().StringVar(&network, "network", string(lab.AllNetworks), "mgmt, cluster or all")
	return cmd
}

func parseGroups(args []string) [][]string {
	var groups [][]string
	for _, a := range args {
		groups = append(groups, strings.Split(a, ","))
	}
	return groups
}

// labInternal is the entry point of the lab's own child processes.
func labInternal() *cobra.Command {
	return &cobra.Command{
		Use: "internal", Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) { os.Exit(lab.Internal(args)) },
	}
}
