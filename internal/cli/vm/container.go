package vm

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func ctCommand(env guestEnv) *cobra.Command {
	cmd := command.Group("ct", "Manage containers",
		"  sauh ct create 200 nas:vztmpl/debian.tar.zst --storage nas --ip dhcp --start\n  sauh ct enter 200",
		ctCreate(env), ctSet(env), ctMigrate(env), ctInterfaces(env), ctExec(env), ctEnter(env), ctPush(env),
		ctPull(env),
		ctMount(env), ctUnmount(env), ctTrim(env), ctFsck(env), ctDF(env))
	status := statusCommand(env)
	status.Aliases = []string{"show"}
	cmd.AddCommand(env.adaptHelp(
		listCommand(env), status, configCommand(env), pendingCommand(env), destroyCommand(env), consoleCommand(env),
		startCommand(env), stopCommand(env), shutdownCommand(env), rebootCommand(env), failoverCommand(env),
		simplePowerCommand(env, "suspend", "Pause a container's processes", "suspended"),
		runCommand(env, "resume", "Resume a suspended container", "resumed"),
		snapshotCommand(env), snapshotsCommand(env), rollbackCommand(env), cloneCommand(env), templateCommand(env),
		unlockCommand(env), reattachCommand(env),
		pctAlias(diskResizeCommand(env), "resize"), pctAlias(diskMoveCommand(env), "move-volume"),
		command.Group("disk", "Resize, move, reassign and rescan volumes", "  sauh ct disk reassign 200 mp0 201",
			diskResizeCommand(env), diskMoveCommand(env), diskReassignCommand(env), diskRescanCommand(env)),
	)...)
	return cmd
}

// pctAlias gives a command of the group `disk` the name that it has in pct.
func pctAlias(cmd *cobra.Command, name string) *cobra.Command {
	cmd.Example = strings.ReplaceAll(cmd.Example, "disk "+cmd.Name(), name)
	cmd.Use = name + strings.TrimPrefix(cmd.Use, cmd.Name())
	return cmd
}

func ctSettingFlags(cmd *cobra.Command) *settings {
	s := settingFlags(cmd, [][2]string{
		{"hostname", "host name"},
		{"memory", "memory limit in MiB"},
		{"swap", "swap limit in MiB"},
		{"cores", "number of CPUs that the container may use"},
		{"nameserver", "DNS servers, separated by commas (default: those of the node)"},
		{"searchdomain", "DNS search domains, separated by commas (default: those of the node)"},
		{"description", "description"},
		{"tags", "tags, separated by ;"},
		{"features", "features, such as nesting=1"},
		{"rootfs", "root volume: STORAGE:GIB (new) or STORAGE:VOLUME (existing)"},
		{"mp0", "first mount point: STORAGE:GIB,mp=PATH (new volume) or NODE-PATH,mp=PATH (bind mount)"},
		{"mp1", "second mount point"},
		{"net0", "first NIC, such as name=eth0,bridge=vmbr0,ip=dhcp"},
		{"net1", "second NIC"},
	})
	s.nic = newNICFlags(cmd)
	return s
}

func ctSet(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set VMID", Short: "Update a container's configuration",
		Long: `Changes that a running container cannot take are pending until its next start. List them with
'sauh ct pending' and discard them with --revert.

--bridge, --vlan and the address flags change only that part of net0; an empty value removes it.

Deleting a mount point keeps its volume as unused[n]. To delete the volume, delete that entry.`,
		Example: "  sauh ct set 200 --memory 1024 --set onboot=1\n  sauh ct set 200 --ip 192.0.2.21/24\n" +
			"  sauh ct set 200 --mp0 nas:20,mp=/srv/data",
	}
	return editCommand(env, cmd, &api.GuestEdit{}, ctSettingFlags(cmd))
}

func ctMigrate(env guestEnv) *cobra.Command {
	var r api.MigrateRequest
	cmd := &cobra.Command{
		Use: "migrate VMID", Short: "Migrate a container to another node",
		Long: `A running container needs --restart. Its local volumes are copied while it runs; then it is shut
down, the remaining changes are copied, and it starts on the target node.`,
		Example: "  sauh ct migrate 200 --check\n  sauh ct migrate 200 --to n2 --restart",
	}
	cmd.Flags().BoolVar(&r.Restart, "restart", false, "shut down a running container and start it on the target")
	cmd.Flags().DurationVar(&r.ShutdownTimeout, "timeout", 0, "shutdown timeout (default 3m)")
	targetStorageFlag(cmd, &r)
	limit := bandwidthFlag(cmd, "datacenter.cfg, storage.cfg")
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if err.Error() == "unknown flag: --online" {
			return command.UsageError(cmd, "containers cannot be live-migrated: use --restart")
		}
		return cmd.Root().FlagErrorFunc()(cmd, err)
	})
	return migrationCommand(env, cmd, &r, func() { r.BandwidthKiB = limit() })
}

// interfaceRow is a row of `sauh ct interfaces`.
type interfaceRow struct {
	Name      string   `json:"name"`
	MAC       string   `json:"mac"`
	Addresses []string `json:"addresses"`
}

func ctInterfaces(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "interfaces VMID", Short: "List the network interfaces and addresses of a running container",
		Example: "  sauh ct interfaces 200", Args: command.Args("VMID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		all, err := c.ContainerInterfaces(ctx, node, id)
		if err != nil {
			return err
		}
		if len(all) == 0 { // a running container has at least lo
			return fmt.Errorf("container %d is not running; start it with 'sauh ct start %[1]d'", id)
		}
		list, rows := []interfaceRow{}, [][]string{{"NAME", "MAC", "ADDRESSES"}}
		for _, i := range all {
			list = append(list, interfaceRow{i.Name, i.MAC, append([]string{}, i.Addresses...)})
			rows = append(rows, []string{i.Name, i.MAC, strings.Join(i.Addresses, ", ")})
		}
		return out.Print(list, func(w io.Writer) { output.Table(w, rows...) })
	})
	return cmd
}
