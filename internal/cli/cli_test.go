package cli_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/daemon"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil/golden"
)

// now is the time in all scripts, two hours after the fake cluster began.
func now() time.Time { return time.Unix(apitest.Start+7200, 0).UTC() }

func TestMain(m *testing.M) {
	time.Local = time.UTC // the names of backups have local times
	run := func() { os.Exit(sauh()) }
	names := map[string]func(){"sauh": run}
	for _, name := range []string{"qm", "pct", "pvesm", "pvecm", "ha-manager", "pvesr", "pveum", "pveceph", "pvesh"} { // as which links call it
		names[name] = run
	}
	testscript.Main(m, names)
}

// sauh is the program as cmd/sauh makes it, with daemons that only say how they were called.
func sauh() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	m := &cli.Program{
		Name: filepath.Base(os.Args[0]),
		Env: command.Env{
			Version: model.Version{Version: "0.1.0", Commit: "0123abcd", Go: "go1.26"},
			Socket:  "/nowhere/api.sock",
			Stdin:   os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Now: now,
		},
		Examine: func(context.Context) doctor.Node { return doctor.Node{Name: "n1", Member: true} },
	}
	m.Daemons = daemon.Daemons{
		Agent: func(_ context.Context, config string) error {
			if config == "broken" {
				return errors.New("agent configuration broken:\nline 1: no JSON")
			}
			fmt.Println("agent with", config)
			return nil
		},
		Guard: func(_ context.Context, o daemon.GuardOptions) error {
			fmt.Println("guard with", o.Socket, o.Watchdog, o.CgroupRoot)
			return nil
		},
		Hold: func(socket string) error {
			fmt.Println("hold for", socket)
			return nil
		},
	}
	return m.Run(ctx, os.Args[1:])
}

func TestCommands(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: "testdata", UpdateScripts: golden.Updating(), RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			f := apitest.New()
			return setup(env, f, f.Backend())
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"fake": fakeCommand},
	})
}

type fakeKey struct{}

// setup gives each script an agent of its own on a unix socket.
func setup(env *testscript.Env, f *apitest.Fake, backend server.Backend) error {
	dir, err := os.MkdirTemp("", "sauh-cli") // the script's own directory may be too long for a socket's path
	if err != nil {
		return err
	}
	socket := filepath.Join(dir, "api.sock")
	ln, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	srv := &http.Server{Handler: server.New(backend, server.Options{}), ConnContext: server.LocalConnContext}
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = srv.Serve(ln)
	}()
	remote := httptest.NewUnstartedServer(server.New(backend, server.Options{}))
	remote.Config.ErrorLog = log.New(io.Discard, "", 0) // of certificates that were not trusted
	remote.StartTLS()
	env.Defer(remote.Close)
	env.Setenv("REMOTE", remote.URL)
	env.Values[fakeKey{}] = f
	env.Setenv("SAUH_SOCKET", socket)
	env.Setenv("TWO_LINES", "a\n\tnodes n3")
	env.Setenv("GORACE", "atexit_sleep_ms=0") // with the race detector each of the many commands would end a second late
	env.Defer(func() {
		_ = srv.Close()
		<-served
		_ = os.RemoveAll(dir)
	})
	return nil
}

// fakeCommand changes the agent: fail METHOD KIND TEXT (fail METHOD: no more), taskfail TYPE TEXT, says TYPE LINE, exits CODE TEXT, held, released, needless, killed SIGNAL, unfinished, endless, stopped VMID, holds VMID, noquorum, alone, alarm SID TEXT,
// disarmed, cutoff, one, second FREE, unused, roomy, empty, well TYPE, measured, unmeasured, minority, along SID, blocked SID, disarm-node NODE, noplan,
// sound, group ID NODES, dropped RULE WHY, container, await CALL; calls prints what was asked of it.
func fakeCommand(ts *testscript.TestScript, neg bool, args []string) {
	f := ts.Value(fakeKey{}).(*apitest.Fake)
	switch args[0] {
	case "container":
		f.AddContainer()
	case "await":
		await(ts, f, args[1])
	case "calls":
		fmt.Fprintln(ts.Stdout(), strings.Join(f.Calls(), "\n"))
	default:
		f.Change(func() { change(ts, f, args) })
	}
}

func change(ts *testscript.TestScript, f *apitest.Fake, args []string) {
	switch args[0] {
	case "fail":
		if len(args) == 2 {
			delete(f.Fail, args[1])
			return
		}
		f.Fail[args[1]] = model.Errorf(api.ErrorOfKind(args[2]), "%s", args[3])
	case "taskfail":
		f.TaskFails[args[1]] = args[2]
	case "says":
		f.TaskSays[args[1]] = args[2]
	case "exits":
		code, _ := strconv.Atoi(args[1])
		f.OS.Exec = api.ExecStatus{Exited: true, Code: code, Err: []byte(args[2] + "\n")}
	case "killed":
		signal, _ := strconv.Atoi(args[1])
		f.OS.Exec = api.ExecStatus{Exited: true, Signal: signal}
	case "unfinished":
		f.OS.Exec = api.ExecStatus{}
	case "healthy": // Ceph
		f.CephWhole = true
	case "held":
		f.Held = true
	case "released":
		f.Held = false
	case "synchronous":
		f.AddSynchronous()
	case "needless":
		f.Jobs[0].Rests, f.Jobs[0].Needless = "guest 100 has no local disks to replicate", true
	case "endless":
		f.Endless = true
	case "stopped":
		for i := range f.Guests {
			if f.Guests[i].VMID.String() == args[1] {
				f.Guests[i].Status = "stopped"
			}
		}
	case "holds":
		for i := range f.Guests {
			if f.Guests[i].VMID.String() == args[1] {
				f.Guests[i].QMPStatus = "paused"
			}
		}
	case "alarm":
		f.Alarms = []api.HAAlarm{{SID: args[1], Unix: apitest.Start, Text: args[2]}}
	case "disarmed":
		f.HA.Voters = map[string]bool{"n1": true, "n2": false, "n3": false}
		f.Alarms, f.HA.Problems = nil, []doctor.Complaint{
			{Code: doctor.ConfigUnreadable, Text: "ha/rules.cfg: line 3: nodes: \"N 2\" is not a node: the previous version remains in effect; fix the file"},
		}
		f.HA.Disarm, f.HA.Until, f.HA.Manager, f.HA.Quorate = "ignore", apitest.Start+9000, "", false
		f.HA.Nodes[1].Disarm, f.HA.Nodes[0].Mode = "freeze", "reboot"
		f.HA.Tolerance = &api.HATolerance{Nodes: 0, Exact: true, Quorum: true}
	case "measured":
		f.HA.Nodes[0].Load = &api.HALoad{Measured: true, CPU: 1.25, CPUs: 4, MemoryMiB: 1536, MaxMemoryMiB: 8192}
		f.HA.Nodes[1].Load = &api.HALoad{CPUs: 1, MaxMemoryMiB: 8192}
	case "unmeasured":
		f.HA.Nodes[0].Load, f.HA.Nodes[1].Load = nil, nil
	case "cutoff":
		f.HA.Voters = map[string]bool{"n1": true, "n2": false, "n3": false}
		f.HA.Quorate, f.HA.Manager, f.HA.Local = false, "", "n1"
		for i := range f.HA.Nodes {
			f.HA.Nodes[i].State = "suspect" // it hears of itself as little as of the others
		}
	case "minority":
		f.Plan.Quorate = false
	case "along":
		f.Moved.With = args[1:]
	case "waits":
		f.Moved.Waits = strings.Join(args[1:], " ")
	case "disarm-node":
		for i := range f.HA.Nodes {
			if f.HA.Nodes[i].Node == args[1] {
				f.HA.Nodes[i].Disarm = "freeze"
			}
		}
	case "sound":
		f.Cluster.Nodes, f.Cluster.ExpectedVotes, f.Cluster.TotalVotes, f.Cluster.Quorum = f.Cluster.Nodes[:1], 1, 1, 1
		f.Cluster.Quorate, f.HA, f.Alarms, f.NoOrphans = true, api.HAStatus{Quorate: true}, nil, true
	case "noplan":
		f.Plan.Moves, f.Plan.Down = []api.HAPlacement{}, []api.HAPlacement{}
	case "group":
		f.Groups.List = append(f.Groups.List, api.Section{Type: "group", ID: args[1], Values: map[string]string{"nodes": args[2], "restricted": "1"}})
	case "dropped":
		f.Rules.Dropped = map[string]string{args[1]: args[2]}
	case "second": // storage, with so many GiB free, and a disk and a CD of guest 101 on the first
		free, _ := strconv.ParseInt(args[1], 10, 64)
		f.Storages = append(f.Storages, api.StorageInfo{Storage: "fast", Type: "rbd", Content: "images", Shared: true, Active: true, Capacity: storage.Capacity{Available: free << 30}})
		f.Volumes = append(f.Volumes, storage.Volume{ID: "nas:101/vm-101-disk-0.raw", VMID: 101, Format: storage.Raw, Size: 4 << 30, Used: 2 << 30, Content: storage.Images})
		f.Configs[101] = api.GuestConfig{Values: map[string]string{"ide2": "nas:iso/debian.iso,media=cdrom", "scsi0": "nas:101/vm-101-disk-0.raw,size=4G"}, Node: "n1"}
	case "unused": // the first storage
		f.Storages[0].Keys["disable"] = "1"
	case "roomy": // the second storage
		f.Storages[1].Available = 100 << 30
	case "empty": // CD drive of guest 101
		delete(f.Configs[101].Values, "ide2")
	case "well": // tasks of a type
		delete(f.TaskFails, args[1])
	case "blocked":
		f.Moved.Blocking = []api.HABlocking{{SID: args[1], Cause: "resource-affinity"}}
	case "one":
		f.Cluster.Nodes = f.Cluster.Nodes[:1]
	case "alone":
		f.Info.ClusterMember, f.Info.Guard.Epoch, f.Info.Guard.LeaseMS = false, 0, 0
	case "noquorum":
		f.Cluster.Quorate, f.Cluster.TotalVotes, f.Cluster.Leader, f.Cluster.Manager = false, 1, "", ""
		f.Cluster.Nodes[1].Online, f.Cluster.Nodes[2].Online = false, false
		f.Cluster.Nodes[2].Fenced = true
	default:
		ts.Fatalf("fake %s?", args[0])
	}
}

func await(ts *testscript.TestScript, f *apitest.Fake, call string) {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		for _, c := range f.Calls() {
			if strings.HasPrefix(c, call) {
				return
			}
		}
		<-time.After(5 * time.Millisecond)
	}
	ts.Fatalf("the agent was never asked for %s", call)
}

func TestWhatWasInterruptedEndsWithTheStatusThatAShellGivesIt(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var stderr strings.Builder
	m := &cli.Program{Env: command.Env{Stdout: io.Discard, Stderr: &stderr, Getenv: func(string) string { return "/nowhere" }, Now: now}}
	if got := m.Run(ctx, []string{"cluster", "status"}); got != 130 || stderr.String() != "sauh: interrupted\n" {
		t.Errorf("status %d, %q", got, stderr.String())
	}
}
