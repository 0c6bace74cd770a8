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
)

func qmCommand(env *command.Env) *cobra.Command {
	const guest = "/nodes/{node}/qemu/{vmid}"
	list := []pveCommand{
		{name: "list", call: "GET /nodes/{node}/qemu?full=1", short: "List guests on this node", show: showQMList},
		{name: "status", args: "VMID", call: "GET " + guest + "/status/current", short: "Show a guest's status", example: "100", own: []string{"verbose"}, show: showQMStatus},
		{name: "config", args: "VMID", call: "GET " + guest + "/config", short: "Show a guest's configuration", example: "100 --current", show: showConfig},
		{name: "pending", args: "VMID", call: "GET " + guest + "/pending", short: "Show a guest's configuration with pending changes", example: "100", show: showQMPending},
		{name: "create", args: "VMID", call: "POST /nodes/{node}/qemu", short: "Create a guest", example: "100 --name web --memory 512 --scsi0 nas:8 --net0 virtio,bridge=vmbr0"},
		{name: "set", args: "VMID", call: "PUT " + guest + "/config", short: "Update a guest's configuration", example: "100 --memory 1024 --delete net1"},
		{name: "destroy", args: "VMID", call: "DELETE " + guest, short: "Delete a stopped guest and its volumes", example: "100 --purge"},
		{name: "migrate", args: "VMID TARGET", call: "POST " + guest + "/migrate", short: "Migrate a guest to another node", example: "100 n2 --online"},
		{name: "clone", args: "VMID NEWID", call: "POST " + guest + "/clone", short: "Clone a guest", example: "100 101 --name web-1 --full"},
		{name: "template", args: "VMID", call: "POST " + guest + "/template", short: "Convert a guest to a template", example: "100"},
		{name: "unlock", args: "VMID", call: "POST /sauh" + guest + "/unlock", short: "Unlock a guest", example: "100"},
		{name: "snapshot", args: "VMID SNAPNAME", call: "POST " + guest + "/snapshot", short: "Create a snapshot", example: "100 before-upgrade --vmstate"},
		{name: "delsnapshot", args: "VMID SNAPNAME", call: "DELETE " + guest + "/snapshot/{snapname}", short: "Delete a snapshot", example: "100 before-upgrade"},
		{name: "rollback", args: "VMID SNAPNAME", call: "POST " + guest + "/snapshot/{snapname}/rollback", short: "Roll back a guest to a snapshot", example: "100 before-upgrade"},
		{name: "listsnapshot", args: "VMID", call: "GET " + guest + "/snapshot", short: "List a guest's snapshots", example: "100", show: showSnapshots},
		{name: "disk resize", old: "resize", args: "VMID DISK SIZE", call: "PUT " + guest + "/resize", short: "Grow a disk", example: "100 scsi0 +4G"},
		{name: "disk move", old: "move-disk move_disk", args: "VMID DISK [STORAGE]", call: "POST " + guest + "/move_disk", short: "Move a disk to another storage", example: "100 scsi0 nas --delete"},
		{name: "disk unlink", old: "unlink", args: "VMID", call: "PUT " + guest + "/unlink", short: "Detach disks from a guest", example: "100 --idlist scsi1"},
		{name: "disk rescan", old: "rescan", options: "vmid dryrun?", do: rescanDisks, short: "Rescan volumes and update disk sizes for one or all guests on this node", example: "--vmid 100"},
		{name: "sendkey", args: "VMID KEY", call: "PUT " + guest + "/sendkey", short: "Send a key to a guest", example: "100 ctrl-alt-delete"},
		{name: "terminal", as: "vm console", args: "VMID", short: "Attach to a guest's serial console (Ctrl-] to detach)", example: "100"},
		{name: "monitor", args: "VMID", do: qmMonitor, short: "Run QEMU monitor commands from standard input", example: "100"},
		{name: "wait", args: "VMID", options: "timeout", do: qmWait, short: "Wait until a guest is stopped", example: "100 --timeout 60"},
		{name: "guest cmd", old: "agent", args: "VMID COMMAND", do: guestCommand, short: "Run a guest agent command", example: "100 ping"},
		{name: "guest exec", args: "VMID COMMAND...", options: "synchronous? timeout pass-stdin?", do: guestExec, short: "Run a command in a guest", example: "100 -- uname -a"},
		{name: "guest exec-status", args: "VMID PID", call: "GET " + guest + "/agent/exec-status", short: "Show the status of a command started in a guest", example: "100 1234", show: showJSON},
		{name: "guest passwd", args: "VMID USERNAME", do: guestPassword, short: "Set a user's password in a guest (from the terminal or standard input)", example: "100 root"},
		{name: "cloudinit dump", args: "VMID TYPE", call: "GET " + guest + "/cloudinit/dump", short: "Show the generated cloud-init data: user, network or meta", example: "100 user", show: showText},
		{name: "cloudinit update", args: "VMID", call: "PUT " + guest + "/cloudinit", short: "Regenerate the cloud-init drive", example: "100"},
		{name: "showcmd", refuse: "the QEMU command line is only generated when the guest starts; for a running guest, run 'ps' on its node"},
	}
	for verb, short := range map[string]string{
		"start": "Start a guest", "stop": "Stop a guest immediately", "shutdown": "Shut down a guest gracefully", "reboot": "Reboot a guest",
		"reset": "Reset a guest", "suspend": "Suspend a guest", "resume": "Resume a guest",
	} {
		list = append(list, pveCommand{name: verb, args: "VMID", call: "POST " + guest + "/status/" + verb, short: short, example: "100"})
	}
	return pveProgram(env, "qm", "Manage guests (Proxmox VE-compatible)", "start 100", append(list, importCommands()...))
}

func showQMList(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil || len(rows) == 0 {
		return err
	}
	slices.SortFunc(rows, func(a, b map[string]any) int { return int(whole(a["vmid"]) - whole(b["vmid"])) })
	r.env.Say("%10s %-20s %-10s %-10s %12s %s", "VMID", "NAME", "STATUS", "MEM(MB)", "BOOTDISK(GB)", "PID")
	for _, g := range rows {
		r.env.Say("%10d %-20s %-10s %-10d %12.2f %d", whole(g["vmid"]), text(g["name"]), cmp.Or(text(g["qmpstatus"]), text(g["status"])), whole(g["maxmem"])>>20,
			float64(whole(g["maxdisk"]))/(1<<30), whole(g["pid"]))
	}
	return nil
}

// whole is a number of an answer, 0 if it is none.
func whole(v any) int64 {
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
	if pveBool(r.own.Get("verbose")) != "1" {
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

// showObject prints a line for each key; what is no text or number is left to programs that read JSON.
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
	return showObject(r, all)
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
			r.env.Say("%s`-> %s", strings.Repeat(" ", depth+1), strings.TrimRight(fmt.Sprintf("%-*s %-19s %s", max(24-depth, 1), name, r.env.FormatTime(whole(row["snaptime"])), output.OneLine(text(row["description"]))), " "))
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
	_, _ = io.WriteString(r.env.Stdout, s) // standard output that is gone has nobody to tell
	return err
}

// allowed refuses options that a command does not have.
func (r *pveRun) allowed(names ...string) error {
	for name := range r.params {
		if !slices.Contains(names, name) {
			return command.UsageError(r.cmd, "%s does not support --%s in Sauh", r.cmd.CommandPath(), name)
		}
	}
	return nil
}

func guestCommand(r *pveRun) error {
	if err := r.allowed("vmid", "command"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	answer, err := r.c.AgentCommand(r.ctx, g.Node, g.VMID, r.params.Get("command"))
	if err != nil || string(answer) == "{}" || len(answer) == 0 {
		return err
	}
	return pretty(r.env.Stdout, answer)
}

func guestPassword(r *pveRun) error {
	if err := r.allowed("vmid", "username"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	user := r.params.Get("username")
	secret, err := r.env.ReadSecret("new password for " + user)
	if err != nil {
		return err
	}
	return r.c.AgentSetPassword(r.ctx, g.Node, g.VMID, user, secret)
}

// guestExec answers as Proxmox VE does: with JSON, and status 0 whatever the program ended with.
func guestExec(r *pveRun) error {
	if err := r.allowed("vmid", "timeout", "synchronous"); err != nil {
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
	pid, err := r.c.AgentExec(r.ctx, g.Node, g.VMID, r.rest, nil)
	if err != nil {
		return err
	}
	if pveBool(r.params.Get("synchronous")) == "0" {
		return pretty(r.env.Stdout, map[string]int{"pid": pid})
	}
	r.params = map[string][]string{"vmid": {g.VMID.String()}, "pid": {strconv.Itoa(pid)}}
	var last json.RawMessage
	if err := r.until(limit, func() (bool, error) {
		last, err = r.call("GET /nodes/{node}/qemu/{vmid}/agent/exec-status")
		if err != nil {
			return false, err
		}
		state, err := pveObject(last)
		return pveBool(text(state["exited"])) == "1", err
	}); err != nil {
		return fmt.Errorf("process %d in guest %s: %w", pid, g.VMID, err)
	}
	return pretty(r.env.Stdout, last)
}

func (r *pveRun) seconds(name string, otherwise int) (time.Duration, error) {
	if !r.params.Has(name) {
		return time.Duration(otherwise) * time.Second, nil
	}
	n, err := strconv.Atoi(r.params.Get(name))
	if err != nil || n < 0 {
		return 0, command.UsageError(r.cmd, "--%s must be a number of seconds, not %q", name, r.params.Get(name))
	}
	return time.Duration(n) * time.Second, nil
}

// until asks again and again; a limit of 0 is none.
func (r *pveRun) until(limit time.Duration, done func() (bool, error)) error {
	begin, pause := time.Now(), command.PollMin
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if limit > 0 && time.Since(begin) > limit {
			return fmt.Errorf("still running after %s", limit)
		}
		select {
		case <-r.ctx.Done():
			return r.ctx.Err()
		case <-time.After(pause):
		}
		pause = min(2*pause, command.PollMax)
	}
}

func qmWait(r *pveRun) error {
	if err := r.allowed("vmid", "timeout"); err != nil {
		return err
	}
	limit, err := r.seconds("timeout", 0)
	if err != nil {
		return err
	}
	err = r.until(limit, func() (bool, error) {
		g, err := r.guest()
		return g.Status == "stopped", err
	})
	if err != nil {
		return fmt.Errorf("wait for guest %s: %w", r.params.Get("vmid"), err)
	}
	return nil
}

func qmMonitor(r *pveRun) error {
	if err := r.allowed("vmid"); err != nil {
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
		if line == "quit" || line == "q" { // QEMU itself would end
			return nil
		}
		if line == "" {
			continue
		}
		said, err := r.c.Monitor(r.ctx, g.Node, g.VMID, line)
		if err != nil {
			return err
		}
		if said = strings.TrimRight(strings.ReplaceAll(said, "\r\n", "\n"), "\n"); said != "" {
			r.env.Say("%s", said)
		}
	}
	return lines.Err()
}

func rescanDisks(r *pveRun) error {
	if err := r.allowed("vmid"); err != nil {
		return err
	}
	guests, err := r.oneOrAll()
	for _, g := range guests {
		said, failed := r.c.RescanGuest(r.ctx, g.Node, g.VMID)
		for _, line := range said {
			r.env.Say("%s", line)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// oneOrAll is the guest that --vmid names, or else all of this node.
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
	return slices.DeleteFunc(guests, func(g model.Guest) bool { return g.Node != st.Local }), err
}
