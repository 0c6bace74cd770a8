//go:debug multipathtcp=1

// Samba's generated certificate often has a negative serial number, which Go refuses by default.
//go:debug x509negativeserial=1

// Sauh turns three or more Linux machines into a private cloud. Depending on its first argument, this one program is
// the agent (the per-node daemon), the guard (the node's self-fencing daemon), the command line, or the lab (a
// simulated cluster on one host). All its connections use multipath TCP where the kernel supports it, so that they
// survive the failure of a link.
//
// This package only reads the environment, turns signals into a context, and sets the exit status. Start reading at
// internal/cli.
package main

import (
	"cmp"
	"context"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/daemon"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/lab/system"
)

// Set by the linker, which can only set globals: -X main.version=… -X main.commit=…
//
//nolint:gochecknoglobals // see above
var version, commit string

func main() { os.Exit(run()) }

func run() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	v := buildVersion()
	o := agent.Options{
		Paths: nodeconfig.DefaultPaths(), Version: v, Probe: []string{"/proc/self/exe", "agent", "probe"},
		Unmount: []string{"/proc/self/exe", "agent", "unmount"},
	}
	o.Paths.PVEFiles = os.Getenv("SAUH_PVE_DIR")
	o.BackupWorker = []string{"/proc/self/exe", "agent", "backup"}
	o.ImageSources = catalog.Builtin()
	p := &cli.Program{
		Name: filepath.Base(os.Args[0]),
		Env: command.Env{
			Version: v, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Now: time.Now,
		},
		Examine:        func(ctx context.Context) doctor.Node { return agent.Examine(ctx, o) },
		EnterLabSystem: system.Enter,
	}
	p.Daemons = daemon.Daemons{
		Agent: func(ctx context.Context, configPath string) error {
			etcd.TunePeers()
			o.Paths.Config = configPath
			return agent.Run(ctx, o)
		},
		Guard: runGuard, Hold: guard.Hold, Backup: worker.Serve,
	}
	return p.Run(ctx, os.Args[1:])
}

// runGuard runs the guard, which starts this same program as a helper process that keeps the watchdog device open.
func runGuard(ctx context.Context, o daemon.GuardOptions) error {
	return guard.Main(ctx, guard.Config{
		Socket: o.Socket, Watchdog: o.Watchdog, CgroupRoot: o.CgroupRoot,
		Holder: []string{"/proc/self/exe", "guard", "hold", "--socket", o.Socket},
	}.WithMachineReset())
}

// buildVersion returns the version from the linker flags or, without them, from Go's build information.
func buildVersion() model.Version {
	v := model.Version{Version: version, Commit: commit, Go: runtime.Version()}
	if info, ok := debug.ReadBuildInfo(); ok {
		v.Version = cmp.Or(v.Version, info.Main.Version)
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				v.Commit = cmp.Or(v.Commit, s.Value)
			}
		}
	}
	v.Version, v.Commit = cmp.Or(v.Version, "unknown"), cmp.Or(v.Commit, "unknown")
	return v
}
