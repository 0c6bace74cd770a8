package pve

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

const vzdumpCall = "POST /nodes/{node}/vzdump"

func vzdumpCommand(env *command.Env) *cobra.Command {
	return newCommand(env, pveCommand{
		args: "VMID...", call: vzdumpCall, short: "Back up guests of this node",
		example: "100 101 --storage backups --compress zstd", options: "node", own: []string{"node"}, do: runVZDump,
	}, "vzdump", "vzdump")
}

// runVZDump prints the task's log, as Proxmox VE's command does. As there, --node makes it do nothing on other nodes,
// so that all nodes can share a cron table.
func runVZDump(r *pveRun) error {
	if r.own.Has("node") {
		status, err := r.c.ClusterStatus(r.ctx)
		if err != nil || status.Local != r.own.Get("node") {
			return err
		}
	}
	if ids := append(r.params["vmid"], r.rest...); len(ids) > 0 {
		r.params.Set("vmid", strings.Join(ids, ","))
	}
	data, err := r.call(vzdumpCall)
	if err != nil {
		return err
	}
	var upid string
	if err := json.Unmarshal(data, &upid); err != nil {
		return fmt.Errorf("read the task ID: %w", err)
	}
	quiet := pveBool(r.params.Get("quiet")) == "1"
	err = r.c.WaitTask(r.ctx, upid, func(line string) {
		if !quiet {
			r.env.Say("%s", line)
		}
	}, nil)
	if r.ctx.Err() != nil {
		return fmt.Errorf("interrupted: the backup is still running; stop it with 'sauh task cancel %s'", upid)
	}
	return err
}
