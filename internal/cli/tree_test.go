package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/pve"
	"sauh.dev/sauh/internal/core/model"
)

// visit calls f for all runnable commands except the Proxmox VE-compatible ones.
func visit(cmd *cobra.Command, f func(*cobra.Command)) {
	if slices.Contains(pve.Programs(), cmd.Name()) {
		return
	}
	for _, sub := range cmd.Commands() {
		visit(sub, f)
	}
	if cmd.Runnable() && !cmd.Hidden && cmd.HasParent() {
		f(cmd)
	}
}

func tree() *cobra.Command {
	p := &Program{Env: command.Env{Version: model.Version{Version: "0"}, Getenv: func(string) string { return "" }}}
	return p.root()
}

func TestReadCommandsHaveOutputFlag(t *testing.T) {
	shows := strings.Fields(
		"list status config pending content health explain what-if snapshots doctor options crush where version",
	)
	visit(tree(), func(cmd *cobra.Command) {
		if slices.Contains(shows, cmd.Name()) && !cmd.HasSubCommands() && cmd.Flags().Lookup("output") == nil {
			t.Errorf("%s has no --output", cmd.CommandPath())
		}
	})
	for _, line := range []string{
		"event", "task log", "cluster create", "cluster key", "user add", "user password", "token add",
	} {
		if cmd, _, err := tree().Find(strings.Fields(line)); err != nil || cmd.Flags().Lookup("output") == nil {
			t.Errorf("sauh %s has no --output", line)
		}
	}
}

func TestStatusCommandsHaveWatchFlag(t *testing.T) {
	for line, want := range map[string]bool{
		"vm list": true, "vm status": true, "cluster status": true, "ha status": true, "task list": true,
		"doctor": true, "ceph status": true, "storage list": true, "lab status": true,
		"vm config": false, "vm start": false, "vm migrate": false, "sim list": false, "version": false,
	} {
		cmd, _, err := tree().Find(strings.Fields(line))
		if got := err == nil && cmd.Flags().Lookup("watch") != nil; got != want {
			t.Errorf("sauh %s: --watch %t", line, got)
		}
	}
}

func TestEveryCommandHasAnExample(t *testing.T) {
	visit(tree(), func(cmd *cobra.Command) {
		if cmd.Example == "" && !strings.HasPrefix(cmd.CommandPath(), "sauh lab") {
			t.Errorf("%s has no example", cmd.CommandPath())
		}
	})
}

func TestEditableObjectsHaveSetCommand(t *testing.T) {
	for noun := range strings.FieldsSeq("user group role token storage replication realm") {
		if cmd, _, err := tree().Find([]string{noun, "set"}); err != nil || cmd.Name() != "set" {
			t.Errorf("there is no 'sauh %s set'", noun)
		}
	}
}

func TestTheSameVerbsWorkForEveryNoun(t *testing.T) {
	for line, want := range map[string]string{
		"vm remove": "destroy", "vm ls": "list", "user create": "add", "user delete": "remove",
		"storage destroy": "remove", "ceph pool delete": "destroy", "vm snapshots remove": "delete",
		"pool add": "add", "pool create": "create", "cluster destroy": "destroy", "cluster remove": "remove",
	} {
		if cmd, _, err := tree().Find(strings.Fields(line)); err != nil || cmd.Name() != want {
			t.Errorf("sauh %s is %s, want %s", line, cmd.CommandPath(), want)
		}
	}
	if cmd, _, _ := tree().Find([]string{"cluster", "add"}); cmd.Name() != "cluster" {
		t.Error("'sauh cluster add n2' creates a cluster called n2")
	}
}

func TestEveryVisibleTopLevelCommandHasAHelpGroup(t *testing.T) {
	root := tree()
	root.InitDefaultHelpCmd()
	used := map[string]bool{}
	for _, cmd := range root.Commands() {
		if cmd.Hidden {
			continue
		}
		used[cmd.GroupID] = true
		if !root.ContainsGroup(cmd.GroupID) {
			t.Errorf("%s has no help group", cmd.CommandPath())
		}
	}
	for _, g := range root.Groups() {
		if !used[g.ID] {
			t.Errorf("help group %q has no visible command", g.ID)
		}
	}
}
