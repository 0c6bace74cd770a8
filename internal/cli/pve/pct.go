package pve

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
)

const (
	pctCreate    = "POST /nodes/{node}/lxc"
	pctStartCall = "POST /nodes/{node}/lxc/{vmid}/status/start"
)

func pctCommand(env *command.Env) *cobra.Command {
	const ct = "/nodes/{node}/lxc/{vmid}"
	list := []pveCommand{
		{name: "list", call: "GET /nodes/{node}/lxc", short: "List containers on this node", show: showPCTList},
		{
			name: "status", args: "VMID", call: "GET " + ct + "/status/current", short: "Show a container's status",
			example: "200", localOptions: []string{"verbose"}, show: showQMStatus,
		},
		{
			name: "config", args: "VMID", call: "GET " + ct + "/config", short: "Show a container's configuration",
			example: "200 --current", show: showConfig,
		},
		{
			name: "pending", args: "VMID", call: "GET " + ct + "/pending", example: "200", show: showQMPending,
			short: "Show a container's configuration with pending changes",
		},
		{
			name: "create", args: "VMID OSTEMPLATE", call: pctCreate, short: "Create a container",
			example: "200 local:vztmpl/debian.tar.zst --hostname web --rootfs nas:8 --net0 name=eth0,bridge=vmbr0," +
				"ip=dhcp",
		},
		{
			name: "restore", args: "VMID OSTEMPLATE", call: pctCreate, do: pctRestore,
			short:   "Restore a container from a backup",
			example: "200 local:backup/vzdump-lxc-200-2026_01_02-03_04_05.tar.zst --storage nas",
		},
		{
			name: "set", args: "VMID", call: "PUT " + ct + "/config", show: warnOfPending,
			short: "Update a container's configuration", example: "200 --memory 1024",
		},
		{
			name: "destroy", args: "VMID", call: "DELETE " + ct,
			short: "Delete a container and its volumes", example: "200 --purge",
		},
		{
			name: "migrate", args: "VMID TARGET", call: "POST " + ct + "/migrate",
			short: "Migrate a container", example: "200 n2 --restart",
		},
		{
			name: "clone", args: "VMID NEWID", call: "POST " + ct + "/clone",
			short: "Clone a container", example: "200 201 --hostname web-1",
		},
		{
			name: "template", args: "VMID", call: "POST " + ct + "/template",
			short: "Convert a container to a template", example: "200",
		},
		{
			name: "unlock", args: "VMID", call: "POST /sauh" + ct + "/unlock", short: "Unlock a container",
			example: "200",
		},
		{
			name: "snapshot", args: "VMID SNAPNAME", call: "POST " + ct + "/snapshot",
			short: "Create a snapshot", example: "200 before",
		},
		{
			name: "delsnapshot", args: "VMID SNAPNAME", call: "DELETE " + ct + "/snapshot/{snapname}",
			short: "Delete a snapshot", example: "200 before",
		},
		{
			name: "rollback", args: "VMID SNAPNAME", call: "POST " + ct + "/snapshot/{snapname}/rollback",
			short: "Roll back a container to a snapshot", example: "200 before",
		},
		{
			name: "listsnapshot", args: "VMID", call: "GET " + ct + "/snapshot",
			short: "List snapshots", example: "200", show: showSnapshots,
		},
		{
			name: "resize", args: "VMID DISK SIZE", call: "PUT " + ct + "/resize",
			short: "Grow a volume", example: "200 rootfs +4G",
		},
		{
			name: "move-volume", aliases: "move_volume", args: "VMID VOLUME [STORAGE] [TARGET-VMID] [TARGET-VOLUME]",
			call: "POST " + ct + "/move_volume", short: "Move a volume to another storage or container",
			example: "200 rootfs nas",
		},
		{
			name: "rescan", options: "vmid dryrun?", do: rescanDisks, example: "--vmid 200",
			short: "Rescan volumes and update their sizes for one or all containers on this node",
		},
		{
			name: "console", aliasOf: "ct console", args: "VMID",
			short: "Attach to a container's console (Ctrl-] to detach)", example: "200",
		},
		{
			name: "enter", args: "VMID", options: "keep-env?", do: pctAttach("enter"),
			short: "Open root's shell in a container", example: "200",
		},
		{
			name: "exec", args: "VMID COMMAND...", options: "keep-env?", do: pctAttach("exec"),
			short: "Run a command in a container", example: "200 -- df -h /",
		},
		{
			name: "push", aliasOf: "ct push", args: "VMID FILE DESTINATION",
			short: "Copy a file into a container", example: "200 motd /etc/motd",
		},
		{
			name: "pull", aliasOf: "ct pull", args: "VMID PATH DESTINATION",
			short: "Copy a file out of a container", example: "200 /etc/motd motd",
		},
		{
			name: "df", args: "VMID", do: pctDF, short: "Show the size and use of a container's file systems",
			example: "200",
		},
		{name: "fstrim", aliasOf: "ct fstrim", args: "VMID", short: "Trim a container's volumes", example: "200"},
		{
			name: "mount", aliasOf: "ct mount", args: "VMID", short: "Mount a container's file systems on its node",
			example: "200",
		},
		{
			name: "unmount", aliasOf: "ct unmount", args: "VMID", short: "Unmount a container's file systems",
			example: "200",
		},
		{
			name: "fsck", aliasOf: "ct fsck", args: "VMID", short: "Check a stopped container's file system",
			example: "200 --force",
		},
		{name: "cpusets", do: pctCPUSets, short: "Show the CPUs of the running containers on this node"},
		{name: "start", args: "VMID", call: pctStartCall, do: pctStart, short: "Start a container", example: "200"},
		{name: "remote-migrate", unsupported: "Sauh cannot migrate a container to another cluster"},
	}
	for verb, short := range map[string]string{
		"stop": "Stop a container immediately", "shutdown": "Shut down a container cleanly",
		"reboot": "Reboot a container", "suspend": "Pause a container", "resume": "Resume a container",
	} {
		list = append(list, pveCommand{
			name: verb, args: "VMID", call: "POST " + ct + "/status/" + verb, short: short, example: "200",
		})
	}
	return pveProgram(env, "pct", "Manage containers (Proxmox VE-compatible)", "start 200", list)
}

// kind returns the kind of guest that the command's program manages.
func (r *pveRun) kind() model.GuestKind {
	if strings.Fields(r.cmd.CommandPath())[1] == "pct" {
		return model.CT
	}
	return model.VM
}

func pctRestore(r *pveRun) error {
	r.params.Set("restore", "1")
	// the agent (the per-node daemon) has another working directory
	if _, err := os.Stat(r.params.Get("ostemplate")); err == nil {
		path, err := filepath.Abs(r.params.Get("ostemplate"))
		if err != nil {
			return err
		}
		r.params.Set("ostemplate", path)
	}
	data, err := r.call(pctCreate)
	if err != nil {
		return err
	}
	return r.wait(data)
}

// pctAttach runs 'sauh ct exec' or 'sauh ct enter'.
func pctAttach(verb string) func(*pveRun) error {
	return func(r *pveRun) error {
		for _, name := range slices.Sorted(maps.Keys(r.params)) {
			if name != "vmid" && name != "keep-env" {
				return command.UsageError(r.cmd, "unknown option --%s; put -- before a command that has options", name)
			}
		}
		g, err := r.guest()
		if err != nil {
			return err
		}
		args := []string{"ct", verb}
		if r.params.Get("keep-env") == "1" {
			args = append(args, keptEnvironment()...)
		}
		return r.env.Dispatch(r.ctx, slices.Concat(args, []string{g.VMID.String(), "--"}, r.rest)...)
	}
}

// keptEnvironment returns an --env flag for each variable, except for Sauh's own and the host's certificate paths.
func keptEnvironment() (flags []string) {
	for _, entry := range os.Environ() {
		if strings.Index(entry, "=") > 0 && !strings.HasPrefix(entry, "SAUH_") &&
			!strings.HasPrefix(entry, "SSL_CERT_") {
			flags = append(flags, "--env="+entry)
		}
	}
	return flags
}

// pctStart prints the task's log if --debug is set.
func pctStart(r *pveRun) error {
	data, err := r.call(pctStartCall)
	if err != nil {
		return err
	}
	var upid string
	if r.params.Get("debug") != "1" || json.Unmarshal(data, &upid) != nil {
		return r.wait(data)
	}
	return r.env.PrintTask(r.ctx, r.c, upid, "pct start", func(line string) (string, bool) { return line, true })
}

func showPCTList(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil || len(rows) == 0 {
		return err
	}
	slices.SortFunc(rows, func(a, b map[string]any) int {
		return cmp.Compare(intValue(a["vmid"]), intValue(b["vmid"]))
	})
	const columns = "%-10s %-10s %-12s %s"
	r.env.Say(columns, "VMID", "Status", "Lock", "Name")
	for _, g := range rows {
		r.env.Say(columns, text(g["vmid"]), text(g["status"]), text(g["lock"]), text(g["name"]))
	}
	return nil
}

// showRawKeys prints a container's lxc.* lines, which the API returns as a list of pairs.
func showRawKeys(r *pveRun, raw any) {
	pairs, _ := raw.([]any)
	for _, pair := range pairs {
		if kv, ok := pair.([]any); ok && len(kv) == 2 {
			r.env.Say("%s: %s", text(kv[0]), text(kv[1]))
		}
	}
}
