package command

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/core/model"
)

// WrongKind returns the error for a VM command that was given a container, or the reverse. It names the equivalent
// command for that kind of guest, if there is one. vms and containers are the two top-level groups, such as "qm" and
// "pct".
func WrongKind(cmd *cobra.Command, g model.Guest, vms, containers string) error {
	what, group := "a virtual machine", vms
	if g.Kind() == model.CT {
		what, group = "a container", containers
	}
	verb := strings.Join(strings.Fields(cmd.CommandPath())[2:], " ")
	for _, name := range append([]string{verb}, counterparts(verb)...) {
		other, rest, err := cmd.Root().Find(append([]string{group}, strings.Fields(name)...))
		if err == nil && len(rest) == 0 {
			return fmt.Errorf("guest %d is %s; use '%s %[1]d'", g.VMID, what, other.CommandPath())
		}
	}
	return fmt.Errorf("guest %d is %s, which has no command '%s'; see 'sauh %s --help'", g.VMID, what, verb, group)
}

// counterparts returns the other names that the command verb may have for the other kind of guest.
func counterparts(verb string) (names []string) {
	for _, pair := range [][2]string{
		{"disk resize", "resize"},
		{"disk move", "move-volume"},
		{"move-disk", "move-volume"},
		{"disk rescan", "rescan"},
		{"terminal", "console"},
		{"guest exec", "exec"},
		{"agent", "exec"},
	} {
		for i, name := range pair {
			if name == verb {
				names = append(names, pair[1-i])
			}
		}
	}
	return names
}
