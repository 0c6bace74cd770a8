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

// compatDir is where a person's own programs lie that are for root.
const compatDir = "/usr/local/sbin"

func compatCommand(env *command.Env) *cobra.Command {
	return command.Group("compat", "Take the commands known from Proxmox VE", "  sauh compat install\n  qm list", compatInstall(env))
}

func compatInstall(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "install [DIR]", Short: "Make links to this program called " + strings.Join(Programs(), ", "),
		Long: "Called by such a name, sauh takes the arguments known from there. DIR is " + compatDir + " if none is given. A program that is there already is left alone,\n" +
			"and then nothing is made. Without links 'sauh qm list' does the same.",
		Example: "  sauh compat install\n  sauh compat install ~/bin", Args: command.OptionalArgs(0, "DIR"),
		RunE: func(_ *cobra.Command, args []string) error {
			self, err := os.Executable()
			if err != nil {
				return fmt.Errorf("find this program: %w", err)
			}
			dir := compatDir
			if len(args) > 0 {
				dir = args[0]
			}
			if err := link(self, dir, Programs()); err != nil {
				return err
			}
			env.Say("%s are links to %s now; delete them in %s when nobody needs them any more", strings.Join(Programs(), ", "), self, dir)
			return nil
		},
	}
}

// link makes the links that are not there. It makes none if a name is taken.
func link(to, dir string, names []string) error {
	var missing []string
	for _, name := range names {
		path := filepath.Join(dir, name)
		has, err := os.Readlink(path)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			missing = append(missing, path)
		case err != nil:
			return fmt.Errorf("%s is a program of its own: nothing was made; choose another directory with 'sauh compat install DIR'", path)
		case has != to:
			return fmt.Errorf("%s is a link to %s: nothing was made; delete it, or choose another directory", path, has)
		}
	}
	for _, path := range missing {
		if err := os.Symlink(to, path); err != nil {
			return fmt.Errorf("make the links: %w", err)
		}
	}
	return nil
}
