package pve

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func showStorages(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	slices.SortFunc(rows, func(a, b map[string]any) int {
		return strings.Compare(text(a["storage"]), text(b["storage"]))
	})
	width := len("Name")
	for _, s := range rows {
		width = max(width, len(text(s["storage"])))
	}
	r.env.Say("%-*s %10s %10s %15s %15s %15s %8s", width, "Name", "Type", "Status", "Total (KiB)", "Used (KiB)",
		"Available (KiB)", "%")
	for _, s := range rows {
		status, percent, total, used := "inactive", "N/A", intValue(s["total"]), intValue(s["used"])
		switch {
		case intValue(s["enabled"]) == 0:
			status = "disabled"
		case intValue(s["active"]) == 1:
			status = "active"
		}
		if total > 0 {
			percent = fmt.Sprintf("%.2f%%", 100*float64(used)/float64(total))
		}
		r.env.Say("%-*s %10s %10s %15d %15d %15d %8s", width, text(s["storage"]), text(s["type"]), status, total>>10,
			used>>10, intValue(s["avail"])>>10, percent)
	}
	return nil
}

func showVolumes(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil || len(rows) == 0 {
		return err
	}
	width := len("Volid")
	for _, v := range rows {
		width = max(width, len(text(v["volid"])))
	}
	r.env.Say("%-*s %-7s %-9s %10s %s", width, "Volid", "Format", "Type", "Size", "VMID")
	for _, v := range rows {
		r.env.Say("%s",
			strings.TrimRight(fmt.Sprintf("%-*s %-7s %-9s %10d %s", width, text(v["volid"]), text(v["format"]),
				text(v["content"]), intValue(v["size"]), text(v["vmid"])), " "))
	}
	return nil
}

func allocVolume(r *pveRun) error {
	data, err := r.call("POST /nodes/{node}/storage/{storage}/content")
	if err != nil {
		return err
	}
	var volid string
	if err := json.Unmarshal(data, &volid); err != nil {
		return err
	}
	r.env.Say("successfully created '%s'", volid)
	return nil
}

// storageOf returns the storage of a volume ID.
func (r *pveRun) storageOf(volid string) (string, error) {
	name, volume, ok := strings.Cut(volid, ":")
	if !ok || name == "" || volume == "" {
		return "", command.UsageError(r.cmd,
			"invalid volume ID %q: expected STORAGE:NAME, as listed by 'sauh pvesm list STORAGE'", volid)
	}
	return name, nil
}

func volumePath(r *pveRun) error {
	if err := r.checkOptions("volume"); err != nil {
		return err
	}
	name, err := r.storageOf(r.params.Get("volume"))
	if err != nil {
		return err
	}
	r.params.Set("storage", name)
	data, err := r.call("GET /nodes/{node}/storage/{storage}/content/{volume}")
	if errors.Is(err, model.ErrNotFound) { // scripts ask where to put a file
		if planned, plannedErr := r.call("GET /sauh/nodes/{node}/storage/{storage}/path"); plannedErr == nil {
			data, err = slices.Concat([]byte(`{"path":`), planned, []byte("}")), nil
		}
	}
	if err != nil {
		return err
	}
	var volume struct {
		Path string `json:"path"`
	}
	if err := json.Unmarshal(data, &volume); err != nil {
		return err
	}
	r.env.Say("%s", volume.Path)
	return nil
}

func pvesrCommand(env *command.Env) *cobra.Command {
	const job = "/cluster/replication/{id}"
	const internal = "this command is internal to Proxmox VE, and Sauh's agents do not need it; " +
		"run a job with 'sauh pvesr run --id ID'"
	return pveProgram(env, "pvesr", "Manage replication (Proxmox VE-compatible)", "status", []pveCommand{
		{name: "list", call: "GET /cluster/replication", short: "List replication jobs", show: showJobs},
		{
			name: "status", call: "GET /nodes/{node}/replication",
			short: "Show the status of this node's replication jobs", show: showJobStates,
		},
		{
			name: "read", args: "ID", call: "GET " + job, short: "Show a replication job", example: "100-0",
			show: showConfig,
		},
		{
			name: "create-local-job", args: "ID TARGET", call: "POST /cluster/replication?type=local",
			short:   "Create a replication job",
			example: "100-0 n2 --schedule '*/5' --rate 10",
		},
		{
			name: "update", args: "ID", call: "PUT " + job, short: "Update a replication job",
			example: "100-0 --schedule '*/30'",
		},
		{
			name: "enable", args: "ID", call: "PUT " + job + "?disable=0", short: "Enable a replication job",
			example: "100-0",
		},
		{
			name: "disable", args: "ID", call: "PUT " + job + "?disable=1", short: "Disable a replication job",
			example: "100-0",
		},
		{
			name: "delete", args: "ID", call: "DELETE " + job, short: "Delete a replication job and its replicas",
			example: "100-0 --keep",
		},
		{name: "prepare-local-job", unsupported: internal},
		{name: "finalize-local-job", unsupported: internal},
		{name: "set-state", unsupported: internal},
		{
			name: "run", args: "[ID]", options: "id mail? verbose?", do: runJobs,
			short: "Run a replication job, or this node's jobs that are due", example: "--id 100-0 --verbose",
		},
		{
			name: "schedule-now", args: "ID", aliasOf: "replication run", short: "Run a replication job now",
			example: "100-0",
		},
	})
}

func showJobs(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	r.env.Say("%-20s %-20s %10s %5s %8s", "JobID", "Target", "Schedule", "Rate", "Enabled")
	for _, j := range rows {
		enabled := "yes"
		if pveBool(text(j["disable"])) == "1" {
			enabled = "no"
		}
		schedule := cmp.Or(text(j["schedule"]), "*/15")
		if text(j["mode"]) == pveconf.ModeSync {
			schedule = pveconf.ModeSync
		}
		r.env.Say("%-20s %-20s %10s %5s %8s", text(j["id"]), "local/"+text(j["target"]), schedule,
			cmp.Or(text(j["rate"]), "-"), enabled)
	}
	return nil
}

func showJobStates(r *pveRun, data json.RawMessage) error {
	rows, err := pveRows(data)
	if err != nil {
		return err
	}
	const form = "%-10s %-10s %-20s %20s %20s %10s %10s %s"
	stamp := func(v any) string { return cmp.Or(strings.ReplaceAll(r.env.FormatTime(intValue(v)), " ", "_"), "-") }
	r.env.Say(form, "JobID", "Enabled", "Target", "LastSync", "NextSync", "Duration", "FailCount", "State")
	for _, j := range rows {
		enabled, state := "Yes", cmp.Or(text(j["error"]), "OK")
		if pveBool(text(j["disable"])) == "1" {
			enabled = "No"
		}
		switch {
		case text(j["pid"]) != "" || text(j["status"]) == model.SyncSyncing:
			state = "SYNCING"
		case text(j["status"]) == model.SyncStale:
			state = cmp.Or(text(j["error"]), "STALE")
		}
		r.env.Say(form, text(j["id"]), enabled, "local/"+text(j["target"]), stamp(j["last_sync"]),
			stamp(j["next_sync"]), cmp.Or(text(j["duration"]), "-"), cmp.Or(text(j["fail_count"]), "0"),
			output.OneLine(state))
	}
	return nil
}
