package nodesystem

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/host/sys"
)

// announceUpdates sends a notification about the available versions that no earlier one has listed.
func (s *System) announceUpdates(ctx context.Context, t *task.Task) error {
	packages, err := s.Updates(ctx)
	if err != nil {
		return err
	}
	file := filepath.Join(s.Paths.State, "announced-updates")
	text, _ := os.ReadFile(file) // if the file is missing, all updates count as new
	announced := strings.Fields(string(text))
	var all []string
	var fresh []notify.Update
	for _, p := range packages {
		id := p.Package + "=" + p.Version
		if all = append(all, id); !slices.Contains(announced, id) {
			fresh = append(fresh, notify.Update{Package: p.Package, Installed: p.OldVersion, Available: p.Version})
		}
	}
	if t.Logf("updates that are new since the last notification: %d", len(fresh)); len(fresh) == 0 {
		return nil
	}
	if err := s.Post(ctx, notify.UpdatesAvailable(s.Node, fresh, time.Now())); err != nil {
		return fmt.Errorf("notify about updates: %w", err)
	}
	return sys.WriteFile(file, []byte(strings.Join(all, "\n")+"\n"))
}
