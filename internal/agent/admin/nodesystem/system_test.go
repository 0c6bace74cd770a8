package nodesystem_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

const systemd = "run/systemd/system/unit"

// newSystem returns a System whose files are in a temporary directory. Each fake program prints the entry of outputs
// whose key is in its command line.
func newSystem(t *testing.T, files, outputs map[string]string) (*nodesystem.System, *[]string) {
	t.Helper()
	a, root := agenttest.NewAgentAt(t), t.TempDir()
	for name, text := range files {
		testutil.Must(t, os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o755))
		testutil.Must(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o644))
	}
	var mu sync.Mutex
	var ran []string
	return nodesystem.New(nodesystem.Deps{
		Node: "n1", Paths: a.Opts.Paths, Tasks: a.Tasks, Root: root,
		HAGuests: func(context.Context) (int, error) { return 0, nil },
		Run: func(_ context.Context, argv ...string) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			line := strings.Join(argv, " ")
			ran = append(ran, line)
			for key, out := range outputs {
				if strings.Contains(line, key) {
					return []byte(out), nil
				}
			}
			return nil, errors.New("not installed")
		},
	}), &ran
}

func wantEqual(t *testing.T, want, got any) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func TestServiceActionsThatEndangerTheNodeAreRefused(t *testing.T) {
	const active, missing = "LoadState=loaded\nActiveState=active\nSubState=running\n\n", "LoadState=not-found\n\n"
	s, ran := newSystem(t, map[string]string{systemd: ""}, map[string]string{
		"systemctl show": strings.Repeat(active, 4) + missing + active + active + missing, "systemctl restart": "",
	})
	list := testutil.Value(s.Services(t.Context()))(t)
	wantEqual(t, [][]string{{"restart"}, {}, {"restart", "stop"}}, [][]string{
		list[0].Actions, list[1].Actions, list[3].Actions,
	})
	control := func(line string) (string, error) {
		action, name, _ := strings.Cut(line, " ")
		return s.ControlService(t.Context(), name, action)
	}
	refused := func(line, text string) {
		t.Helper()
		_, err := control(line)
		wantError(t, err, text)
	}
	refused("stop sauh-agent", "sauh node drain")
	refused("stop sauh-guard", "sauh node reboot")
	refused("restart sauh-guard", "sauh node reboot")
	refused("reload sauh-guard", "cannot reload")
	refused("start systemd-timesyncd", "not installed")
	refused("stop networking", "unknown service")
	for line, want := range map[string]string{
		"restart sshd":       "systemctl restart ssh.service",
		"restart sauh-agent": "systemctl restart sauh-agent.service --no-block",
	} {
		testutil.Must(t, s.Tasks.Wait(t.Context(), testutil.Value(control(line))(t)))
		wantEqual(t, want, (*ran)[len(*ran)-1])
	}
	wantError(t, s.Tasks.Wait(t.Context(), testutil.Value(control("stop chrony"))(t)), "not installed")
	s.HAGuests = func(context.Context) (int, error) { return 1, nil }
	refused("restart sauh-agent", "sauh ha maintenance on n1")
	testutil.Must(t, os.WriteFile(s.Paths.Config, []byte("{"), 0o600))
	refused("restart sauh-agent", "would not start again")
}

func TestWithoutSystemdServicesAreFoundByProcess(t *testing.T) {
	s, _ := newSystem(t, map[string]string{
		"proc/7/cmdline": "/usr/sbin/chronyd\x00-F\x00", "proc/8/cmdline": "/proc/self/exe\x00guard\x00hold\x00",
	}, nil)
	var got []string
	for _, row := range testutil.Value(s.Services(t.Context()))(t) {
		got = append(got, row.Name+" "+row.State)
	}
	wantEqual(t, []string{"sauh-agent running", "sauh-guard dead", "chrony running"}, got)
	_, err := s.ControlService(t.Context(), "chrony", "stop")
	wantError(t, err, "does not run systemd")
}

func TestTimeZoneAndHostsAreValidatedBeforeTheyAreWritten(t *testing.T) {
	// A TZif file without transitions, seven hours east of UTC.
	zone := "TZif" + strings.Repeat("\x00", 32) + "\x00\x00\x00\x01\x00\x00\x00\x04" + "\x00\x00\x62\x70\x00\x00WIB\x00"
	s, _ := newSystem(t, map[string]string{"usr/share/zoneinfo/Asia/Jakarta": zone, "etc/hosts": "::1 localhost\n"},
		nil)
	for _, name := range []string{"", "Asia", "Mars/Olympus", "Asia/../Asia/Jakarta"} {
		wantError(t, s.SetTimeZone(name), "unknown time zone")
	}
	testutil.Must(t, s.SetTimeZone("Asia/Jakarta"))
	now := testutil.Value(s.Time())(t)
	wantEqual(t, []any{"Asia/Jakarta", int64(7 * 3600)}, []any{now.TimeZone, now.LocalTime - now.Time})

	_, digest, err := s.Hosts()
	testutil.Must(t, err)
	wantError(t, s.SetHosts("# ours\nnas 192.0.2.1", digest), "line 2")
	wantError(t, s.SetHosts("192.0.2.1 a,b", digest), "invalid host name")
	testutil.Must(t, s.SetHosts("192.0.2.1 nas # ours", digest))
	wantEqual(t, true, errors.Is(s.SetHosts("192.0.2.2 nas", digest), model.ErrConflict))
	text, _, _ := s.Hosts()
	wantEqual(t, "192.0.2.1 nas # ours\n", text)
}

func TestTheJournalIsReadBackwardsAndReturnedInOrder(t *testing.T) {
	s, ran := newSystem(t, map[string]string{systemd: ""}, map[string]string{
		"journalctl": `{"__CURSOR":"b","__REALTIME_TIMESTAMP":"2000000","MESSAGE":[104,105],"SYSLOG_IDENTIFIER":"kernel"}
{"__CURSOR":"a","__REALTIME_TIMESTAMP":"1000000","MESSAGE":"up","_COMM":"sshd","_PID":"7"}
`,
	})
	got := testutil.Value(s.Journal(t.Context(), api.JournalQuery{Service: "sshd", Before: "c", Limit: 2}))(t)
	wantEqual(t, []api.JournalEntry{
		{Cursor: "a", Text: "Jan 01 00:00:01 n1 sshd[7]: up"}, {Cursor: "b", Text: "Jan 01 00:00:02 n1 kernel: hi"},
	}, got)
	wantEqual(t, true, strings.HasSuffix((*ran)[0], "--lines=2 --reverse --after-cursor=c --unit=ssh"))
	_, err := s.Journal(t.Context(), api.JournalQuery{Service: "a b", Limit: 1})
	wantError(t, err, "invalid service name")
}

func TestWithoutJournaldLogFilesAreMergedAndPaged(t *testing.T) {
	s, _ := newSystem(t, map[string]string{
		"var/log/sauh/sauh-agent.log": "time=2026-01-02T03:04:01.000Z one\ntime=2026-01-02T03:04:03.000Z three\n" +
			"four\nunfinish",
		"var/log/sauh/sauh-guard.log": "time=2026-01-02T03:04:02.000Z two\n",
	}, nil)
	read := func(q api.JournalQuery, want string) []api.JournalEntry {
		t.Helper()
		entries, got := testutil.Value(s.Journal(t.Context(), q))(t), ""
		for _, e := range entries {
			got += e.Text[strings.LastIndex(e.Text, " "):]
		}
		wantEqual(t, want, got)
		return entries
	}
	newest := read(api.JournalQuery{Limit: 2}, " three four")
	older := read(api.JournalQuery{Limit: 9, Before: newest[0].Cursor}, " one two")
	read(api.JournalQuery{Limit: 2, After: older[0].Cursor}, " two three")
	read(api.JournalQuery{Limit: 9, After: newest[1].Cursor}, "")
	read(api.JournalQuery{Limit: 9, Service: "sauh-guard"}, " two")
}

func TestPackagesAndRepositories(t *testing.T) {
	s, ran := newSystem(t, map[string]string{
		"var/lib/dpkg/status": "Package: chrony\nStatus: install ok installed\nVersion: 4.3\nDescription: NTP\n" +
			" more\n\n" +
			"Package: ovmf\nStatus: deinstall ok config-files\n\nPackage: vim\nStatus: install ok installed\n",
		"etc/apt/sources.list": "# note\n#deb [arch=amd64] https://joe:secret@mirror.example/d bookworm " +
			"main # old\n",
		"etc/apt/sources.list.d/a.sources": "Types: deb\n# note\nURIs: http://mirror.example/d\nSuites: a\n b\n",
		"etc/apt/sources.list.d/b.list":    "nonsense\n",
	}, map[string]string{
		"--simulate": "Inst chrony [4.3] (4.4 Debian:12.1/stable, Debian-Security:12/stable [amd64]) []\nConf chrony\n",
		"apt-cache":  "Package: chrony\nDescription: NTP\nSection: net\n", "--error-on=any update": "Hit:1\n",
	})
	versions := testutil.Value(s.Versions(t.Context()))(t)
	wantEqual(t, []any{1, "4.3", "NTP"}, []any{len(versions), versions[0].Version, versions[0].Title})
	for range 2 {
		wantEqual(t, []api.Package{{
			Package: "chrony", Title: "NTP", Version: "4.4", OldVersion: "4.3", Arch: "amd64", Origin: "Debian",
			Section: "net",
		}}, testutil.Value(s.Updates(t.Context()))(t))
	}
	wantEqual(t, 2, len(*ran)) // the second list came from the cache
	var posted []string
	s.Paths.State, s.Post = t.TempDir(), func(_ context.Context, n notify.Notification) error {
		posted = append(posted, n.Message)
		return nil
	}
	for i, announce := range []bool{false, true, true} { // an update is announced once
		testutil.Must(t, s.Tasks.Wait(t.Context(), testutil.Value(s.RefreshPackages(t.Context(), announce))(t)))
		wantEqual(t, min(i, 1), len(posted))
	}
	wantEqual(t, "Package  Installed  Available\nchrony   4.3        4.4\n", posted[0])
	files := testutil.Value(s.Repositories())(t)
	wantEqual(t, []api.Repository{{
		Types: []string{"deb"}, URIs: []string{"https://mirror.example/d"}, Suites: []string{"bookworm"},
		Components: []string{"main"},
	}}, files[0].Repositories)
	wantEqual(t, []string{"a", "b"}, files[1].Repositories[0].Suites)
	wantEqual(t, "line 1: expected a type, a URI and a suite", files[2].Error)
}

func TestReportToleratesFailuresAndOmitsClusterUnlessAllowed(t *testing.T) {
	s, _ := newSystem(t, nil, map[string]string{"uname": "Linux\n"})
	for _, cluster := range []bool{false, true} {
		text := testutil.Value(s.Report(t.Context(), cluster))(t)
		wantEqual(t, true, strings.Contains(text, "# uname -a\nLinux\n") && strings.Contains(text, "# lsblk\nfailed: "))
		wantEqual(t, cluster, strings.Contains(text, "sauh cluster status"))
	}
}
