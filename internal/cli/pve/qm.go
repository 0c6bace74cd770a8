package pve

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

func qmCommand(env *command.Env) *cobra.Command {
	const guest = "/nodes/{node}/qemu/{vmid}"
	list := []pveCommand{
		{
			name: "list", call: "GET /nodes/{node}/qemu?full=1", short: "List virtual machines on this node",
			show: showQMList,
		},
		{
			name: "status", args: "VMID", call: "GET " + guest + "/status/current", short: "Show a guest's status",
			example: "100", localOptions: []string{"verbose"}, show: showQMStatus,
		},
		{
			name: "config", args: "VMID", call: "GET " + guest + "/config", short: "Show a guest's configuration",
			example: "100 --current", show: showConfig,
		},
		{
			name: "pending", args: "VMID", call: "GET " + guest + "/pending",
			short: "Show a guest's configuration with pending changes", example: "100", show: showQMPending,
		},
		{
			name: "create", args: "VMID", call: "POST /nodes/{node}/qemu", short: "Create a guest",
			example: "100 --name web --memory 512 --scsi0 nas:8 --net0 virtio,bridge=vmbr0",
		},
		{
			name: "set", args: "VMID", call: "PUT " + guest + "/config", short: "Update a guest's configuration",
			example: "100 --memory 1024 --delete net1",
		},
		{
			name: "destroy", args: "VMID", call: "DELETE " + guest, short: "Delete a stopped guest and its volumes",
			example: "100 --purge",
		},
		{
			name: "migrate", args: "VMID TARGET", call: "POST " + guest + "/migrate",
			short: "Migrate a guest to another node", example: "100 n2 --online",
		},
		{
			name: "clone", args: "VMID NEWID", call: "POST " + guest + "/clone", short: "Clone a guest",
			example: "100 101 --name web-1 --full",
		},
		{
			name: "template", args: "VMID", call: "POST " + guest + "/template", short: "Convert a guest to a template",
			example: "100",
		},
		{name: "unlock", args: "VMID", call: "POST /sauh" + guest + "/unlock", short: "Unlock a guest", example: "100"},
		{
			name: "snapshot", args: "VMID SNAPNAME", call: "POST " + guest + "/snapshot", short: "Create a snapshot",
			example: "100 before-upgrade --vmstate",
		},
		{
			name: "delsnapshot", args: "VMID SNAPNAME", call: "DELETE " + guest + "/snapshot/{snapname}",
			short: "Delete a snapshot", example: "100 before-upgrade",
		},
		{
			name: "rollback", args: "VMID SNAPNAME", call: "POST " + guest + "/snapshot/{snapname}/rollback",
			short: "Roll back a guest to a snapshot", example: "100 before-upgrade",
		},
		{
			name: "listsnapshot", args: "VMID", call: "GET " + guest + "/snapshot", short: "List a guest's snapshots",
			example: "100", show: showSnapshots,
		},
		{
			name: "disk resize", aliases: "resize", args: "VMID DISK SIZE", call: "PUT " + guest + "/resize",
			short: "Grow a disk", example: "100 scsi0 +4G",
		},
		{
			name: "disk move", aliases: "move-disk move_disk", args: "VMID DISK [STORAGE]",
			call: "POST " + guest + "/move_disk", short: "Move a disk to another storage or guest",
			example: "100 scsi0 nas --delete",
		},
		{
			name: "disk unlink", aliases: "unlink", args: "VMID", call: "PUT " + guest + "/unlink",
			short: "Detach disks from a guest", example: "100 --idlist scsi1",
		},
		{
			name: "disk rescan", aliases: "rescan", options: "vmid dryrun?", do: rescanDisks,
			short: "Rescan volumes and update disk sizes for one or all guests on this node", example: "--vmid 100",
		},
		{
			name: "sendkey", args: "VMID KEY", call: "PUT " + guest + "/sendkey", short: "Send a key to a guest",
			example: "100 ctrl-alt-delete",
		},
		{
			name: "terminal", aliasOf: "vm console", args: "VMID",
			short: "Attach to a guest's serial console (Ctrl-] to detach)", example: "100",
		},
		{
			name: "monitor", args: "VMID", do: qmMonitor, short: "Run QEMU monitor commands from standard input",
			example: "100",
		},
		{
			name: "wait", args: "VMID", options: "timeout", do: qmWait, short: "Wait until a guest is stopped",
			example: "100 --timeout 60",
		},
		{
			name: "guest cmd", aliases: "agent", args: "VMID COMMAND", do: guestCommand,
			short:   "Run a guest agent command",
			example: "100 ping",
		},
		{
			name: "guest exec", args: "VMID COMMAND...", options: "synchronous? timeout pass-stdin?", do: guestExec,
			short: "Run a command in a guest", example: "100 -- uname -a",
		},
		{
			name: "guest exec-status", args: "VMID PID", call: "GET " + guest + "/agent/exec-status",
			short: "Show the status of a command started in a guest", example: "100 1234", show: showJSON,
		},
		{
			name: "guest passwd", args: "VMID USERNAME", call: "POST " + guest + "/agent/set-user-password",
			do: guestPassword, short: "Set a user's password in a guest (from the terminal or standard input)",
			example: "100 root",
		},
		{
			name: "cloudinit dump", args: "VMID TYPE", call: "GET " + guest + "/cloudinit/dump",
			short: "Show the generated cloud-init data: user, network or meta", example: "100 user", show: showText,
		},
		{
			name: "cloudinit update", args: "VMID", call: "PUT " + guest + "/cloudinit",
			short: "Regenerate the cloud-init drive", example: "100",
		},
		{
			name: "cloudinit pending", args: "VMID", call: "GET " + guest + "/cloudinit",
			short: "Show the cloud-init options with pending changes", example: "100", show: showQMPending,
		},
		{
			name: "showcmd", aliasOf: "vm showcmd", args: "VMID", short: "Show the QEMU command line of a guest",
			example: "100 --pretty",
		},
		{
			name: "import", args: "VMID SOURCE", call: "POST /nodes/{node}/qemu",
			options: "source delete format dryrun? live-import?",
			do:      qmImport, short: "Create a guest from an appliance on a storage",
			example: "100 nas:import/appliance.ova --storage nas",
		},
		{
			name: "enroll-efi-keys", unsupported: "Sauh cannot add certificates to an existing EFI disk; " +
				"update them from within the guest, or replace efidisk0 with STORAGE:1,efitype=4m," +
				"pre-enrolled-keys=1, which resets the boot entries",
		},
		{
			name: "remote-migrate", unsupported: "Sauh cannot migrate a guest to another cluster; " +
				"export its disks with 'sauh vm disk export' and import them there",
		},
		{
			name: "vncproxy",
			unsupported: "Sauh does not serve VNC on standard input and output; use the web UI's console or 'sauh " +
				"vm spice'",
		},
	}
	for _, name := range []string{"cleanup", "mtunnel", "nbdstop"} {
		list = append(list, pveCommand{
			name: name, unsupported: "only Proxmox VE's own services run this command; Sauh does not need it",
		})
	}
	for verb, short := range map[string]string{
		"start": "Start a guest", "stop": "Stop a guest immediately", "shutdown": "Shut down a guest gracefully",
		"reboot": "Reboot a guest",
		"reset":  "Reset a guest", "suspend": "Suspend a guest", "resume": "Resume a guest",
	} {
		list = append(list, pveCommand{
			name: verb, args: "VMID", call: "POST " + guest + "/status/" + verb, short: short, example: "100",
		})
	}
	return pveProgram(env, "qm", "Manage virtual machines (Proxmox VE-compatible)", "start 100",
		append(list, importCommands()...))
}

// qmImport runs 'sauh vm import'. Guest options override those of the appliance.
func qmImport(r *pveRun) error {
	args := []string{"vm", "import"}
	flags := map[string]string{"storage": "storage", "format": "format", "dryrun": "dry-run", "start": "start"}
	for _, name := range slices.Sorted(maps.Keys(r.params)) {
		value := strings.Join(r.params[name], ",")
		switch {
		case name == "vmid", name == "source", name == "live-import" && value == "0":
		case name == "live-import":
			fmt.Fprintln(r.env.Stderr,
				"warning: the guest starts after its disks have been imported, not during the import")
			args = append(args, "--start")
		case flags[name] != "":
			args = append(args, "--"+flags[name]+"="+value)
		case pveconf.Settable(name):
			args = append(args, "--set="+name+"="+value)
		default:
			return r.unknown(name)
		}
	}
	return r.env.Dispatch(r.ctx, append(args, "--", r.params.Get("vmid"), r.params.Get("source"))...)
}

func showQMList(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil || len(rows) == 0 {
		return err
	}
	slices.SortFunc(rows, func(a, b map[string]any) int { return int(intValue(a["vmid"]) - intValue(b["vmid"])) })
	r.env.Say("%10s %-20s %-10s %-10s %12s %s", "VMID", "NAME", "STATUS", "MEM(MB)", "BOOTDISK(GB)", "PID")
	for _, g := range rows {
		r.env.Say("%10d %-20s %-10s %-10d %12.2f %d", intValue(g["vmid"]), text(g["name"]),
			cmp.Or(text(g["qmpstatus"]), text(g["status"])), intValue(g["maxmem"])>>20,
			float64(intValue(g["maxdisk"]))/(1<<30), intValue(g["pid"]))
	}
	return nil
}

// intValue returns a number from a response, or 0 if v is not a number.
func intValue(v any) int64 {
	n, err := strconv.ParseInt(text(v), 10, 64)
	if err != nil {
		return 0
	}
	return n
}

func showQMStatus(r *pveRun, data json.RawMessage) error {
	all, err := pveObject(data)
	if err != nil {
		return err
	}
	if pveBool(r.localOptions.Get("verbose")) != "1" {
		r.env.Say("status: %s", cmp.Or(text(all["qmpstatus"]), text(all["status"])))
		return nil
	}
	return showObject(r, all)
}

func pveObject(data json.RawMessage) (map[string]any, error) {
	rows, err := pveRows(json.RawMessage("[" + string(data) + "]"))
	if err != nil {
		return nil, err
	}
	return rows[0], nil
}

// showObject prints one line per key. It skips values that are neither strings nor numbers.
func showObject(r *pveRun, all map[string]any) error {
	for _, key := range slices.Sorted(maps.Keys(all)) {
		switch v := all[key].(type) {
		case map[string]any, []any:
		default:
			r.env.Say("%s: %s", key, output.OneLine(text(v)))
		}
	}
	return nil
}

func showConfig(r *pveRun, data json.RawMessage) error {
	all, err := pveObject(data)
	if err != nil {
		return err
	}
	delete(all, "digest")
	err = showObject(r, all)
	showRawKeys(r, all["lxc"])
	return err
}

func showQMPending(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	for _, row := range rows {
		key := text(row["key"])
		if key == "digest" {
			continue
		}
		if row["value"] != nil {
			r.env.Say("cur %s: %s", key, text(row["value"]))
		}
		if row["pending"] != nil {
			r.env.Say("new %s: %s", key, text(row["pending"]))
		}
		if row["delete"] != nil {
			r.env.Say("del %s", key)
		}
	}
	return err
}

// showSnapshots prints each snapshot below its parent.
func showSnapshots(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	var below func(parent string, depth int)
	below = func(parent string, depth int) {
		for _, row := range rows {
			if text(row["parent"]) != parent {
				continue
			}
			name := text(row["name"])
			r.env.Say("%s`-> %s",
				strings.Repeat(" ", depth+1),
				strings.TrimRight(fmt.Sprintf("%-*s %-19s %s", max(24-depth, 1), name,
					r.env.FormatTime(intValue(row["snaptime"])), output.OneLine(text(row["description"]))), " "))
			if name != "" {
				below(name, depth+1)
			}
		}
	}
	below("", 0)
	return nil
}

func showJSON(r *pveRun, data json.RawMessage) error { return pretty(r.env.Stdout, data) }

func showText(r *pveRun, data json.RawMessage) error {
	var s string
	err := json.Unmarshal(data, &s)
	_, _ = io.WriteString(r.env.Stdout, s) // a failed write to standard output cannot be reported
	return err
}

// checkOptions returns a usage error if the command line has an option that is not in names.
func (r *pveRun) checkOptions(names ...string) error {
	for name := range r.params {
		if !slices.Contains(names, name) {
			return command.UsageError(r.cmd, "%s does not support --%s in Sauh", r.cmd.CommandPath(), name)
		}
	}
	return nil
}

func guestCommand(r *pveRun) error {
	if err := r.checkOptions("vmid", "command"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	response, err := r.c.AgentCommand(r.ctx, g.Node, g.VMID, r.params.Get("command"))
	if err != nil || string(response) == "{}" || len(response) == 0 {
		return err
	}
	return pretty(r.env.Stdout, response)
}

func guestPassword(r *pveRun) error {
	if !r.params.Has("password") {
		password, err := r.env.ReadSecret("new password for " + r.params.Get("username"))
		if err != nil {
			return err
		}
		r.params.Set("password", password)
	}
	_, err := r.call("POST /nodes/{node}/qemu/{vmid}/agent/set-user-password")
	return err
}

// maxStdin is the most that --pass-stdin reads, as in Proxmox VE. The API has a limit of its own.
const maxStdin = 1 << 20

// guestExec behaves as in Proxmox VE: it prints JSON, and exits with status 0 regardless of the program's status.
func guestExec(r *pveRun) error {
	if err := r.checkOptions("vmid", "timeout", "synchronous", "pass-stdin"); err != nil {
		return err
	}
	if len(r.rest) == 0 {
		return command.UsageError(r.cmd, "%s needs a command after --", r.cmd.CommandPath())
	}
	limit, err := r.seconds("timeout", 30)
	if err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	var input []byte
	if r.params.Get("pass-stdin") == "1" {
		if input, err = io.ReadAll(io.LimitReader(r.env.Stdin, maxStdin+1)); err != nil {
			return fmt.Errorf("read standard input: %w", err)
		}
		if len(input) > maxStdin {
			return errors.New("--pass-stdin: standard input is larger than 1 MiB")
		}
	}
	pid, err := r.c.AgentExec(r.ctx, g.Node, g.VMID, r.rest, input)
	if err != nil {
		return err
	}
	if pveBool(r.params.Get("synchronous")) == "0" {
		return pretty(r.env.Stdout, map[string]int{"pid": pid})
	}
	r.params = map[string][]string{"vmid": {g.VMID.String()}, "pid": {strconv.Itoa(pid)}}
	var last json.RawMessage
	err = r.poll(limit, func() (bool, error) {
		last, err = r.call("GET /nodes/{node}/qemu/{vmid}/agent/exec-status")
		if err != nil {
			return false, err
		}
		state, err := pveObject(last)
		return pveBool(text(state["exited"])) == "1", err
	})
	if errors.Is(err, errStillRunning) {
		if err := pretty(r.env.Stdout, map[string]int{"pid": pid}); err != nil {
			return err
		}
	}
	if err != nil {
		return fmt.Errorf("process %d in guest %s: %w", pid, g.VMID, err)
	}
	return pretty(r.env.Stdout, last)
}

func (r *pveRun) seconds(name string, defaultSeconds int) (time.Duration, error) {
	if !r.params.Has(name) {
		return time.Duration(defaultSeconds) * time.Second, nil
	}
	n, err := strconv.Atoi(r.params.Get(name))
	if err != nil || n < 0 {
		return 0, command.UsageError(r.cmd, "--%s must be a number of seconds, not %q", name, r.params.Get(name))
	}
	return time.Duration(n) * time.Second, nil
}

var errStillRunning = errors.New("still running")

// poll calls done until it returns true. A limit of 0 means no timeout.
func (r *pveRun) poll(limit time.Duration, done func() (bool, error)) error {
	begin, pause := time.Now(), command.PollMin
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if limit > 0 && time.Since(begin) > limit {
			return fmt.Errorf("%w after %s", errStillRunning, limit)
		}
		if !wait.Sleep(r.ctx, pause) {
			return r.ctx.Err()
		}
		pause = min(2*pause, command.PollMax)
	}
}

func qmWait(r *pveRun) error {
	if err := r.checkOptions("vmid", "timeout"); err != nil {
		return err
	}
	limit, err := r.seconds("timeout", 0)
	if err != nil {
		return err
	}
	err = r.poll(limit, func() (bool, error) {
		g, err := r.guest()
		return g.Status == "stopped", err
	})
	if err != nil {
		return fmt.Errorf("wait for guest %s: %w", r.params.Get("vmid"), err)
	}
	return nil
}

func qmMonitor(r *pveRun) error {
	if err := r.checkOptions("vmid"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	_, tty := output.Terminal(r.env.Stdin)
	prompt := func() {
		if tty {
			fmt.Fprint(r.env.Stderr, "qm> ")
		}
	}
	prompt()
	lines := bufio.NewScanner(r.env.Stdin)
	for ; lines.Scan(); prompt() {
		line := strings.TrimSpace(lines.Text())
		if line == "quit" || line == "q" { // these would terminate QEMU
			return nil
		}
		if line == "" {
			continue
		}
		reply, err := r.c.Monitor(r.ctx, g.Node, g.VMID, line)
		if err != nil {
			return err
		}
		if reply = strings.TrimRight(strings.ReplaceAll(reply, "\r\n", "\n"), "\n"); reply != "" {
			r.env.Say("%s", reply)
		}
	}
	return lines.Err()
}

func rescanDisks(r *pveRun) error {
	if err := r.checkOptions("vmid", "dryrun"); err != nil {
		return err
	}
	rescan := r.c.For(r.kind()).RescanGuest
	if pveBool(r.params.Get("dryrun")) != "0" && r.params.Has("dryrun") {
		rescan = r.c.For(r.kind()).PreviewRescan
		fmt.Fprintln(r.env.Stderr, "dry run: no configuration is changed")
	}
	guests, err := r.oneOrAll()
	for _, g := range guests {
		reply, failed := rescan(r.ctx, g.Node, g.VMID)
		for _, line := range reply {
			r.env.Say("%s", line)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// oneOrAll returns the guest that --vmid names, or else all guests of this node.
func (r *pveRun) oneOrAll() ([]model.Guest, error) {
	if r.params.Has("vmid") {
		g, err := r.guest()
		if err != nil {
			return nil, err
		}
		return []model.Guest{g}, nil
	}
	st, err := r.c.ClusterStatus(r.ctx)
	if err != nil {
		return nil, err
	}
	guests, err := r.c.Guests(r.ctx)
	return slices.DeleteFunc(guests, func(g model.Guest) bool {
		return g.Node != st.Local || g.Kind() != r.kind()
	}), err
}
