package migration_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/testutil"
)

func TestMostSpecificMigrationSettingWins(t *testing.T) {
	dc := pveconf.DatacenterMigration{Insecure: true, Network: "10.1.0.0/16", LimitKiB: 2048}
	for name, c := range map[string]struct {
		r     api.MigrateRequest
		guest string
		dc    pveconf.DatacenterMigration
		want  func(*migrate.Config)
	}{
		"defaults": {want: func(*migrate.Config) {}},
		"by datacenter": {dc: dc, want: func(c *migrate.Config) {
			c.Stream, c.Bandwidth = migrate.Stream{Network: dc.Network}, 2<<20
		}},
		"by the guest": {
			guest: "migrate_speed: 1\nmigrate_downtime: 2\n", dc: pveconf.DatacenterMigration{LimitKiB: 2048},
			want: twoSeconds,
		},
		"by the request": {
			r: api.MigrateRequest{Type: "secure", Network: "10.2.0.0/16", BandwidthKiB: api.NoLimit}, dc: dc,
			want: func(c *migrate.Config) { c.Stream.Network = "10.2.0.0/16" },
		},
		"not compressed": {r: api.MigrateRequest{Compression: "none"}, want: func(c *migrate.Config) {
			c.Stream.Compression = ""
		}},
		"a shorter pause": {
			r: api.MigrateRequest{Downtime: 50 * time.Millisecond}, guest: "migrate_downtime: 2\n",
			want: func(c *migrate.Config) { c.Downtime = 50 * time.Millisecond },
		},
		"zstd, one way": {r: api.MigrateRequest{Compression: "zstd", Channels: 1}, want: func(c *migrate.Config) {
			c.Stream.Compression, c.Stream.Channels = "zstd", 1
		}},
		"post-copy": {r: api.MigrateRequest{Convergence: "postcopy"}, want: func(c *migrate.Config) {
			c.Converge, c.Stream = migrate.Postcopy, migrate.Stream{Secure: true, Postcopy: true}
		}},
		"post-copy for all": {dc: pveconf.DatacenterMigration{Convergence: "postcopy"}, want: func(c *migrate.Config) {
			c.Converge, c.Stream = migrate.Postcopy, migrate.Stream{Secure: true, Postcopy: true}
		}},
		"post-copy for others": {
			r: api.MigrateRequest{Convergence: "none"}, dc: pveconf.DatacenterMigration{Convergence: "postcopy"},
			want: func(c *migrate.Config) { c.Converge = migrate.None },
		},
		"multipath, plain": {
			r: api.MigrateRequest{Multipath: "1", Type: "insecure"}, want: func(c *migrate.Config) {
				c.Stream = migrate.Stream{MPTCP: true}
			},
		},
		"multipath for all": {
			dc: pveconf.DatacenterMigration{Multipath: true}, want: func(c *migrate.Config) { c.Stream.MPTCP = true },
		},
		"multipath for others": {
			r: api.MigrateRequest{Multipath: "0"}, dc: pveconf.DatacenterMigration{Multipath: true},
			want: func(*migrate.Config) {},
		},
		"compressed, plain": {
			r: api.MigrateRequest{Compression: "zstd", Type: "insecure"}, want: func(c *migrate.Config) {
				c.Stream = migrate.Stream{Channels: 2, Compression: "zstd"}
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			guest, err := pveconf.ParseGuest([]byte(c.guest))
			testutil.Must(t, err)
			got, warning, err := migration.MigrationConfig(c.r, guest, c.dc, false, nil)
			testutil.Must(t, err)
			if warning != "" {
				t.Errorf("unexpected warning %q", warning)
			}
			want := migrate.Defaults()
			c.want(&want)
			if diff := cmp.Diff(want, got); diff != "" {
				t.Error(diff)
			}
		})
	}
	empty, err := pveconf.ParseGuest(nil)
	testutil.Must(t, err)
	_, _, err = migration.MigrationConfig(api.MigrateRequest{Convergence: "postcopy", Compression: "zstd"}, empty,
		pveconf.DatacenterMigration{}, false, nil)
	if err == nil || !strings.Contains(err.Error(), "post-copy uses one connection") {
		t.Errorf("post-copy with zstd: %v", err)
	}
}

func twoSeconds(c *migrate.Config) {
	c.Bandwidth, c.Downtime, c.MaxDowntime, c.SwitchoverLimit = 1<<20, 2*time.Second, 2*time.Second, 10*time.Second
}

func TestDefaultPostcopyFallsBackToThrottling(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	n.Put(state.DatacenterKey, "convergence: postcopy\n")
	n.AddRunning(100)
	n.Sync()
	moves, p := n.Member.MigrationSource, qemuvm.Of(n.Member.Processes.Get(100))
	f, err := moves.Files.Own(100)
	testutil.Must(t, err)
	disks := []qemumigrate.Disk{{Volume: "own:100/vm-100-disk-0.raw"}}
	defaults := migrate.Defaults()
	defaults.Stream = migrate.Stream{Secure: true, Relay: true, Channels: 2}
	defaults.Disks = true
	got, warning, err := moves.Settings(api.MigrateRequest{}, f, p, disks)
	testutil.Must(t, err)
	if diff := cmp.Diff(defaults, got); diff != "" ||
		!strings.Contains(warning, "using throttling instead of post-copy (set in datacenter.cfg)") {
		t.Errorf("got the warning %q\n%s", warning, diff)
	}
	req := api.MigrateRequest{Convergence: "postcopy"}
	_, _, err = moves.Settings(req, f, p, disks)
	testutil.WantError(t, err, model.ErrInvalid,
		"convergence: post-copy is not supported when migrating local disks; choose throttle or none")
	if _, _, err := moves.Settings(req, f, nil, disks); err != nil {
		t.Errorf("for a stopped guest: %v", err)
	}
	if got, _, err := moves.Settings(api.MigrateRequest{}, f, p, nil); err != nil || got.Converge != migrate.Postcopy {
		t.Errorf("without local disks, the convergence mode is %s: %v", got.Converge, err)
	}
}

func TestAGuestOnAnOldQEMUMigratesOnlyInSafeWays(t *testing.T) {
	for _, c := range []struct{ version, accel, convergence, refusal string }{
		{"10.0.2", "tcg", "", ""},
		{"7.2.22", "kvm", "", ""},
		{"7.2.22", "tcg", "", "corrupts memory"},
		{"10.0.2", "kvm", "postcopy", "still runs on QEMU 10.0.2; choose throttle"},
	} {
		n := agenttest.NewNode(t)
		n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n")
		spec := agenttest.RunningSpec().ForQEMU(qemubug.Parse(c.version))
		spec.Accel = c.accel
		n.AddRunningVM(spec)
		n.Sync()
		moves, p := n.Member.MigrationSource, qemuvm.Of(n.Member.Processes.Get(100))
		f := testutil.Value(moves.Files.Own(100))(t)
		_, _, err := moves.Settings(api.MigrateRequest{Convergence: c.convergence}, f, p, nil)
		if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestEncryptedMemoryUsesOneConnectionWhereSeveralCanCrashQEMU(t *testing.T) {
	one := migrate.Stream{Secure: true}
	for version, want := range map[string]migrate.Stream{
		"": one, "10.0.2": one, "10.1.5": one, "7.2.19": migrate.Defaults().Stream, "10.2.0": migrate.Defaults().Stream,
	} {
		if got := migrate.Defaults().Stream.ForQEMU(qemubug.Parse(version)); got != want {
			t.Errorf("QEMU %q: got %+v, want %+v", version, got, want)
		}
	}
	relayed := migrate.Stream{Secure: true, Relay: true, Channels: 4, Compression: "zstd"}
	for r, warns := range map[api.MigrateRequest]bool{
		{}: false, {Compression: "none"}: false, {Compression: "zstd"}: true, {Channels: 4}: true,
	} {
		got, warning := migration.WithoutRelay(relayed, r, qemubug.Parse("10.0.13"))
		if got != one || strings.HasPrefix(warning, "WARN: using one connection") != warns {
			t.Errorf("%+v: got %+v, %q", r, got, warning)
		}
	}
}

func TestEncryptedMemoryIsRelayedAndCompressedOnlyOnASlowPath(t *testing.T) {
	n := agenttest.NewAPINode(t, 100)
	n.AddRunningVM(agenttest.RunningSpec())
	moves, p := n.Member.MigrationSource, qemuvm.Of(n.Member.Processes.Get(100))
	f := testutil.Value(moves.Files.Own(100))(t)
	relayed := func(channels int, compression string) migrate.Stream {
		return migrate.Stream{Secure: true, Relay: true, Channels: channels, Compression: compression}
	}
	for r, want := range map[api.MigrateRequest]migrate.Stream{
		{}:                        relayed(2, ""),
		{BandwidthKiB: 1_000_000}: relayed(2, ""),
		{BandwidthKiB: 100_000}:   relayed(2, "zstd"),
		{BandwidthKiB: 100_000, Compression: "none"}: relayed(2, ""),
		{Channels: 4, Compression: "zstd"}:           relayed(4, "zstd"),
		{Channels: 4, Type: "insecure"}:              {Channels: 4},
		{Convergence: "postcopy"}:                    {Secure: true, Postcopy: true},
	} {
		if got, warning, err := moves.Settings(r, f, p, nil); err != nil || got.Stream != want || warning != "" {
			t.Errorf("%+v: got %+v, %q, %v", r, got.Stream, warning, err)
		}
	}
}
