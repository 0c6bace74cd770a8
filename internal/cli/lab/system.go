package lab

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/system"
)

// EnterSystem has the type of [system.Enter], which re-executes the process in the lab's system: the Debian root file
// system that has the programs for the lab (the test cluster on one host). paths are the host paths that must be
// visible there.
type EnterSystem func(paths ...string) error

// runInSystem makes the commands that start a lab or need its tools enter the lab's system first, if it has been built.
func runInSystem(enter EnterSystem, commands []*cobra.Command) {
	for _, cmd := range commands {
		runInSystem(enter, cmd.Commands())
		switch cmd.CommandPath() {
		case "lab up", "lab quickstart", "lab demo", "lab image build", "lab probe video", "study run", "study report",
			"bench migration", "bench storage", "bench containers":
			cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
				if err := enter(hostPaths(cmd, args)...); !errors.Is(err, system.ErrUnavailable) {
					return err
				}
				return nil
			}
		}
	}
}

// hostPaths returns the files and directories that a command line names.
func hostPaths(cmd *cobra.Command, args []string) []string {
	flag := func(name string) string {
		value, _ := cmd.Flags().GetString(name) // "" if the command has no such flag
		return value
	}
	paths := []string{flag("dir"), flag("out"), flag("cache"), lab.DataDir(flag("name"))}
	if cmd.Name() == "build" || cmd.Name() == "video" { // their output is a file
		paths[1] = filepath.Dir(paths[1])
	}
	inputs := []string{flag("guest-binary"), flag("guest"), flag("kernel"), flag("image"), flag("fence-config")}
	for _, path := range append(inputs, args...) {
		if _, err := os.Stat(path); err == nil {
			paths = append(paths, path)
		}
	}
	return paths
}

func labSystem(enter EnterSystem) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "system -- COMMAND [ARGUMENT...]",
		Short: "Run a command on the host with the programs of the lab's Debian system",
		Long: "Run a command with the /boot, /etc, /usr and /var of the Debian system that 'make setup' builds for\n" +
			"the lab. Changes in these directories stay in that system, and reach all nodes.",
		Example: "  sudo sauh lab system -- apt install tcpdump\n  sudo sauh lab system -- go test ./internal/vm/qemu",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return command.UsageError(cmd, "%s needs COMMAND", cmd.CommandPath())
			}
			if err := enter(); err != nil {
				return err
			}
			program, err := exec.LookPath(args[0])
			if err != nil {
				return err
			}
			return syscall.Exec(program, args, os.Environ())
		},
	}
	cmd.Flags().SetInterspersed(false)
	return cmd
}
