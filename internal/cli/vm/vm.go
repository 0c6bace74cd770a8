// Package vm implements the commands that manage guests: `sauh vm`, `sauh ct`, `sauh image` and
// `sauh import`. Start reading at [Commands].
package vm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
)

// Commands returns the top-level commands for guests.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{
		launchCommand(env),
		vmCommand(guestEnv{env, model.VM}), ctCommand(guestEnv{env, model.CT}), imageCommand(env), importCommand(env),
	}
}

func vmCommand(env guestEnv) *cobra.Command {
	cmd := command.Group("vm", "Manage virtual machines",
		"  sauh vm create 100 --memory 512 --virtio0 nas:1 --start\n  sauh vm migrate 100 --to n2 --online",
		vmCreate(env), vmImport(env), statusCommand(env), listCommand(env), destroyCommand(env),
		configCommand(env), vmSet(env), pendingCommand(env),
		consoleCommand(env),
		vmSPICE(env),
		vmMigrate(env),
		vmBulk(env.Env),
		vmAgent(env),
		vmCloudInit(env),
	)
	cmd.AddCommand(vmPower(env)...)
	cmd.AddCommand(diskCommands(env)...)
	return cmd
}

// taskRun starts a task for a guest and returns its id.
type taskRun func(ctx context.Context, c *client.Client, node string, id model.VMID) (upid string, err error)

// guestTask completes a command that starts a task on a guest's node and waits for it. result completes the message
// "guest 100 …".
func guestTask(env guestEnv, cmd *cobra.Command, verb, result string, start taskRun) *cobra.Command {
	where := ""
	return guestTaskWithArgs(env, cmd, verb, nil, func([]string) string { return result + " on node " + where },
		func(ctx context.Context, c *client.Client, node string, id model.VMID, _ []string) (string, error) {
			where = node
			return start(ctx, c, node, id)
		})
}

// settings are the flags that set keys of a guest's configuration.
type settings struct {
	cmd  *cobra.Command
	keys []string
	set  *[]string
	// sshKeys is the name of a file, whose content goes into the configuration.
	sshKeys string
	// nic has the flags for parts of a container's net0. It is nil for a virtual machine.
	nic *nicFlags
}

// settingFlags adds a flag for each key and its help, and --set for all other keys.
func settingFlags(cmd *cobra.Command, keys [][2]string) *settings {
	s := &settings{cmd: cmd}
	for _, f := range keys {
		cmd.Flags().String(f[0], "", f[1])
		s.keys = append(s.keys, f[0])
	}
	s.set = cmd.Flags().StringArray("set", nil, "set any other guest option as KEY=VALUE; can be repeated")
	return s
}

func vmSettingFlags(cmd *cobra.Command) *settings {
	s := settingFlags(cmd, [][2]string{
		{"name", "guest name"},
		{"memory", "memory in MiB"},
		{"cores", "cores per socket"},
		{"sockets", "sockets"},
		{"vcpus", "number of active vCPUs"},
		{"balloon", "minimum memory in MiB that ballooning leaves the guest when the node is low on memory"},
		{"cpu", "CPU model"},
		{"machine", "QEMU machine type"},
		{"boot", "boot order, such as order=virtio0"},
		{"description", "description"},
		{"tags", "tags, separated by ;"},
		{
			"virtio0", "first disk: STORAGE:GIB[,format=qcow2] (new), STORAGE:0,import-from=FILE (import) or " +
				"STORAGE:VOLUME (existing)",
		},
		{"virtio1", "second disk"},
		{"scsi0", "first SCSI disk, in the same forms as --virtio0"},
		{"scsi1", "second SCSI disk"},
		{"scsihw", "SCSI controller, such as virtio-scsi-single (default: lsi)"},
		{"sata0", "first SATA disk"},
		{"ide2", "CD drive, such as STORAGE:iso/NAME.iso,media=cdrom, or STORAGE:cloudinit"},
		{"net0", "first NIC, such as virtio,bridge=vmbr0"},
		{"net1", "second NIC"},
		{"serial0", "serial port; set to socket for 'sauh vm console'"},
	})
	cmd.Flags().StringVar(&s.sshKeys, "sshkeys", "", "file with public SSH keys for cloud-init")
	return s
}

func (s *settings) read() (map[string]string, error) {
	out := map[string]string{}
	for _, k := range s.keys {
		if f := s.cmd.Flags().Lookup(k); f.Changed {
			out[k] = f.Value.String()
		}
	}
	if s.sshKeys != "" {
		var err error
		if out["sshkeys"], err = command.ReadSSHKeys(s.sshKeys); err != nil {
			return nil, err
		}
	}
	for _, kv := range *s.set {
		k, v, ok := strings.Cut(kv, "=")
		if !ok || k == "" {
			return nil, command.UsageError(s.cmd, "--set must be KEY=VALUE, not %q", kv)
		}
		if _, twice := out[k]; twice {
			return nil, command.UsageError(s.cmd, "%s is set twice", k)
		}
		out[k] = v
	}
	for k, v := range out {
		out[k] = pveconf.WithDefaultDiscard(k, v)
	}
	return out, nil
}

func vmCreate(env guestEnv) *cobra.Command {
	var start, ha bool
	cmd := &cobra.Command{
		Use: "create VMID", Short: "Create a guest",
		Long: "Specify a disk as STORAGE:GIB to allocate a new volume, as STORAGE:0,import-from=FILE to import an\n" +
			"image, or as an existing volume. A new volume gets discard=on unless you add discard=ignore.\n" +
			"Use --set onboot=1 to start the guest whenever its node boots.",
		Example: "  sauh vm create 100 --name web --memory 512 --cores 2 --virtio0 nas:4,format=qcow2 --net0 virtio," +
			"bridge=vmbr0 --serial0 socket --start",
		Args: command.Args("VMID"),
	}
	cmd.Flags().BoolVar(&start, "start", false, "start the guest after creating it")
	cmd.Flags().BoolVar(&ha, "ha", false, "make the guest HA-managed; its disks must be on shared storage")
	node := cmd.Flags().String("node", client.LocalNode, "node on which to create the guest")
	pool := cmd.Flags().String("pool", "", "add the guest to this pool")
	keys := vmSettingFlags(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := model.ParseVMID(args[0])
		if err != nil {
			return err
		}
		params, err := keys.read()
		if err != nil {
			return err
		}
		request := api.CreateGuestRequest{VMID: id, Params: params, Start: start, HAManaged: ha, Pool: *pool}
		return explainUnknownKeys(env, cmd, createGuest(ctx, env, c, *node, request, "creation", "created"))
	})
	return cmd
}

// createGuest sends the request and waits for its task. task and verb name the operation in messages.
func createGuest(
	ctx context.Context, env guestEnv, c *client.Client, node string, r api.CreateGuestRequest, task, verb string,
) error {
	upid, err := c.For(env.kind).CreateGuest(ctx, node, r)
	if err != nil {
		return err
	}
	if err := env.WaitTask(ctx, c, upid, fmt.Sprintf("%s of %s %d", task, env.guestNoun(), r.VMID), nil); err != nil {
		return err
	}
	where, err := client.TaskNode(upid)
	if err != nil {
		return err
	}
	env.Say("%s %d %s on node %s", env.guestNoun(), r.VMID, verb, where)
	return nil
}

func configCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "config VMID", Short: "Show a guest's configuration", Example: "  sauh vm config 100",
		Args: command.Args("VMID"),
	}
	current := cmd.Flags().Bool("current", false, "show the running configuration, without pending changes")
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		cfg, err := c.GuestConfig(ctx, node, id, *current)
		if errors.Is(err, model.ErrUnavailable) {
			fmt.Fprintf(env.Stderr, "node %s is not responding; showing the stored configuration\n", node)
			cfg, err = c.StoredConfig(ctx, node, id)
		}
		if err != nil {
			return err
		}
		keys := make([]string, 0, len(cfg.Values))
		for k := range cfg.Values {
			keys = append(keys, k)
		}
		sort.Strings(keys)
		js := map[string]any{"vmid": id, "node": cfg.Node, "digest": cfg.Digest, "config": cfg.Values}
		var raw [][2]string
		for _, p := range cfg.Raw {
			raw = append(raw, [2]string{p.Key, p.Value})
			js["lxc"] = raw
		}
		return out.Print(js, func(w io.Writer) {
			for _, k := range keys {
				fmt.Fprintf(w, "%s: %s\n", k, output.OneLine(cfg.Values[k]))
			}
			for _, p := range cfg.Raw {
				fmt.Fprintf(w, "%s: %s\n", p.Key, output.OneLine(p.Value))
			}
		})
	})
	return cmd
}

func statusCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status VMID", Short: "Show a guest's status", Example: "  sauh vm status 100", Args: command.Args("VMID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		st, err := c.GuestStatus(ctx, node, id)
		if err != nil {
			return err
		}
		return out.Print(st, func(w io.Writer) {
			ha := "not managed"
			if st.HA.Managed == 1 {
				ha = "requested " + st.HA.State
			}
			cpus, memory, disks, network := output.Number(st.CPUs), units.FormatBytes(st.MaxMemory), "", ""
			if st.PID != 0 {
				cpus += fmt.Sprintf(", %.0f %% in use", 100*st.CPU)
				memory += ", " + units.FormatBytes(st.Memory) + " in use"
				if st.Balloon > 0 && st.Balloon < st.MaxMemory {
					memory += ", " + units.FormatBytes(st.Balloon) + " after ballooning"
				}
				if st.MaxSwap > 0 {
					memory += "; swap " + units.FormatBytes(st.MaxSwap) + ", " + units.FormatBytes(st.Swap) + " in use"
				}
				disks = units.FormatBytes(st.DiskRead) + " read, " + units.FormatBytes(st.DiskWrite) + " written"
				if st.Disk > 0 {
					disks += "; " + units.FormatBytes(st.Disk) + " in use on rootfs"
				}
				network = units.FormatBytes(st.NetIn) + " received, " + units.FormatBytes(st.NetOut) + " sent"
			}
			output.Fields(w, env.either("Guest", "Container"), id.String(), "Name", st.Name, "Tags", st.Tags, "Node",
				st.Node,
				"Status", displayStatus(env.kind, st.Status, st.QMPStatus, st.Frozen == 1), "QEMU",
				env.either(st.QMPStatus, ""), "Lock", st.Lock,
				"PID", output.Number(st.PID), "CPUs", cpus, "Memory", memory, "Disks", disks, "Network", network,
				"Uptime", output.Seconds(st.Uptime), "HA", ha)
		})
	})
	return cmd
}

func listCommand(env guestEnv) *cobra.Command {
	var node string
	cmd := &cobra.Command{
		Use: "list", Short: env.either("List virtual machines", "List containers"), Example: "  sauh vm list --node n2",
		Args: command.Args(),
	}
	cmd.Flags().StringVar(&node, "node", "", "list only guests on this node")
	addresses := cmd.Flags().Bool("addresses", false, "show MAC and IP addresses")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if node != "" {
			if err := checkNode(ctx, c, node); err != nil {
				return err
			}
		}
		all, err := c.Guests(ctx)
		if err != nil {
			return err
		}
		guests := []model.Guest{}
		for _, g := range all {
			if g.Kind() == env.kind && (node == "" || g.Node == node) {
				guests = append(guests, g)
			}
		}
		if *addresses {
			rows, err := withAddresses(ctx, c, guests)
			if err != nil {
				return err
			}
			return out.Print(rows, func(w io.Writer) { printAddresses(w, rows) })
		}
		return out.Print(guests, func(w io.Writer) { printGuests(w, guests) })
	})
	return cmd
}

// checkNode fails if name is not a node of the cluster.
func checkNode(ctx context.Context, c *client.Client, name string) error {
	st, err := c.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	var names []string
	for _, n := range st.Nodes {
		names = append(names, n.Name)
	}
	if !slices.Contains(names, name) {
		return fmt.Errorf("no such cluster node '%s': the nodes are %s", name, strings.Join(names, ", "))
	}
	return nil
}

// displayStatus returns a guest's status, and adds whether the guard (the node's self-fencing daemon) has frozen it, or
// whether a container is paused or has a disk fault.
func displayStatus(kind model.GuestKind, status, detail string, frozen bool) string {
	if frozen {
		return status + " (frozen)"
	}
	if kind == model.CT && (detail == "paused" || detail == "io-error" || detail == "read-only") {
		return status + " (" + detail + ")"
	}
	return status
}

func printGuests(w io.Writer, guests []model.Guest) {
	rows := [][]string{{"VMID", "NAME", "NODE", "STATUS", "MEMORY", "CPUS", "UPTIME", "HA"}}
	for _, g := range guests {
		mem := ""
		if g.MemoryMiB > 0 {
			mem = strconv.FormatInt(g.MemoryMiB, 10) + " MiB"
		}
		status := displayStatus(g.Kind(), g.Status, g.QMPStatus, g.Frozen)
		rows = append(rows, []string{
			g.VMID.String(), g.Name, g.Node, status, mem, output.Number(g.CPUs), output.Seconds(g.Uptime), g.HA,
		})
	}
	output.Table(w, rows...)
}
