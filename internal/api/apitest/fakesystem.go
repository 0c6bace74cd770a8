package apitest

import (
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/api"
)

type systemRole struct{ f *Fake }

func newSystemRole(f *Fake) *systemRole { return &systemRole{f: f} }

func (r *systemRole) Services(context.Context) ([]api.Service, error) {
	return []api.Service{
		{
			Name: "sauh-agent", Description: "Sauh agent", State: "running", ActiveState: "active", UnitState: "enabled",
			Actions: []string{"restart"},
		},
		{
			Name: "chrony", Description: "NTP client", State: "dead", ActiveState: "inactive", UnitState: "enabled",
			Actions: []string{"start"},
		},
	}, r.f.fail("System.Services")
}

func (r *systemRole) ControlService(ctx context.Context, name, action string) (string, error) {
	if err := r.f.call("System.ControlService", "%s %s", name, action); err != nil {
		return "", err
	}
	return r.f.task(ctx, "srv"+action, 0, false), nil
}

func (r *systemRole) Time() (api.NodeTime, error) {
	return api.NodeTime{Time: Start, LocalTime: Start + 7*3600, TimeZone: "Asia/Jakarta", Synchronized: 1}, nil
}

func (r *systemRole) SetTimeZone(name string) error {
	return r.f.call("System.SetTimeZone", "%s", name)
}

func (r *systemRole) Hosts() (string, string, error) { return "127.0.0.1 localhost\n", digest, nil }

func (r *systemRole) SetHosts(text, digest string) error {
	if err := checkDigest(digest); err != nil {
		return err
	}
	return r.f.call("System.SetHosts", "%q", text)
}

// Journal has three entries, and records queries by time or service.
func (r *systemRole) Journal(_ context.Context, q api.JournalQuery) ([]api.JournalEntry, error) {
	var out []api.JournalEntry
	for i := 1; i <= 3; i++ {
		out = append(out, api.JournalEntry{
			Cursor: fmt.Sprint("c", i), Text: fmt.Sprintf("Jan 02 10:04:0%d n1 sauh-agent[4711]: message %d", i, i),
		})
	}
	out = slices.DeleteFunc(out, func(e api.JournalEntry) bool {
		return e.Cursor <= q.After || q.Before != "" && e.Cursor >= q.Before
	})
	var err error
	if q.Service != "" || !q.Since.IsZero() {
		err = r.f.call("System.Journal", "%s since %d", q.Service, max(0, q.Since.Unix()))
	}
	return out[max(0, len(out)-q.Limit):], err
}

func (r *systemRole) Report(_ context.Context, cluster bool) (string, error) {
	return fmt.Sprintf("# report of n1\ncluster: %t\n", cluster), nil
}

func (r *systemRole) Versions(context.Context) ([]api.Package, error) {
	return []api.Package{{Package: "chrony", Version: "4.3", OldVersion: "4.3", CurrentState: "Installed"}}, nil
}

func (r *systemRole) Updates(context.Context) ([]api.Package, error) {
	return []api.Package{{Package: "chrony", Version: "4.4", OldVersion: "4.3", Origin: "Debian"}}, nil
}

func (r *systemRole) RefreshPackages(ctx context.Context, announce bool) (string, error) {
	return r.f.task(ctx, "aptupdate", 0, false), r.f.call("System.RefreshPackages", "announce=%t", announce)
}

func (r *systemRole) Repositories() ([]api.RepositoryFile, error) {
	return []api.RepositoryFile{
		{Path: "/etc/apt/sources.list", Type: "list", Digest: []byte{1, 2}, Repositories: []api.Repository{{
			Types: []string{"deb"}, URIs: []string{"http://mirror.example/debian"}, Suites: []string{"bookworm"},
			Components: []string{"main"}, Enabled: true,
		}}},
		{Path: "/etc/apt/sources.list.d/bad.list", Error: "line 1: expected a type, a URI and a suite"},
	}, nil
}
