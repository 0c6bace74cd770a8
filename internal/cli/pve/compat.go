package pve

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
)

// compatDir is the standard directory for locally installed administration programs.
const compatDir = "/usr/local/sbin"

func compatCommand(env *command.Env) *cobra.Command {
	return command.Group("compat", "Manage the Proxmox VE-compatible commands", "  sauh compat install\n  qm list",
		compatInstall(env))
}

func compatInstall(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "install [DIR]", Short: "Create symlinks for " + strings.Join(Programs(), ", "),
		Long: "When invoked through one of these symlinks, sauh accepts the arguments of the Proxmox VE command.\n" +
			"DIR defaults to " + compatDir + ". If another program already has one of the names, no symlinks are\n" +
			"created. The commands also work without symlinks, for example 'sauh qm list'.",
		Example: "  sauh compat install\n  sauh compat install ~/bin", Args: command.OptionalArgs(0, "DIR"),
		RunE: func(_ *cobra.Command, args []string) error {
			self, err := os.Executable()
			if err != nil {
				return fmt.Errorf("locate the sauh binary: %w", err)
			}
			dir := compatDir
			if len(args) > 0 {
				dir = args[0]
			}
			if err := link(self, dir, Programs()); err != nil {
				return err
			}
			env.Say("%s now link to %s; to uninstall, delete the symlinks in %s",
				strings.Join(Programs(), ", "), self, dir)
			return nil
		},
	}
}

// link creates the missing symlinks. It creates none if a name is taken.
func link(to, dir string, names []string) error {
	var missing []string
	for _, name := range names {
		path := filepath.Join(dir, name)
		has, err := os.Readlink(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			missing = append(missing, path)
		case err != nil:
			return fmt.Errorf("%s already exists and is not a symlink; no symlinks were created; "+
				"choose another directory with 'sauh compat install DIR'", path)
		case has != to:
			return fmt.Errorf("%s already links to %s; no symlinks were created; delete it or choose another directory",
				path, has)
		}
	}
	for _, path := range missing {
		if err := os.Symlink(to, path); err != nil {
			return fmt.Errorf("create symlinks: %w", err)
		}
	}
	return nil
}
