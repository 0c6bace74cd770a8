package pve

import (
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

func qmrestoreCommand(env *command.Env) *cobra.Command {
	const call = "POST /nodes/{node}/qemu"
	return newCommand(env, pveCommand{
		args: "ARCHIVE VMID", call: call, short: "Restore a VM from a backup",
		example: "local:backup/vzdump-qemu-100-2026_01_02-03_04_05.vma.zst 100 --storage nas",
		do: func(r *pveRun) error {
			// the agent (the per-node daemon) has another working directory
			if _, err := os.Stat(r.params.Get("archive")); err == nil {
				path, err := filepath.Abs(r.params.Get("archive"))
				if err != nil {
					return err
				}
				r.params.Set("archive", path)
			}
			data, err := r.call(call)
			if err != nil {
				return err
			}
			return r.wait(data)
		},
	}, "qmrestore", "qmrestore")
}
