package rbd_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/rbd"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
)

var (
	cluster    cephtest.Lazy
	namespaces atomic.Int32
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Stop()
	os.Exit(code)
}

// config returns the configuration of an empty storage: a new namespace in the pool.
func config(t *testing.T) rbd.Config {
	t.Helper()
	cfg := plain(t)
	cfg.Namespace = fmt.Sprintf("test%d", namespaces.Add(1))
	output(t, "rbd", "namespace", "create", cfg.Pool+"/"+cfg.Namespace, "-c", cfg.Conf)
	return cfg
}

func plain(t *testing.T) rbd.Config {
	t.Helper()
	return rbd.Config{Name: "store", Pool: "rbd", Conf: cluster.Get(t).Nodes[0].Conf()}
}

func output(t *testing.T, argv ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	out, err := sys.Output(ctx, argv...)
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

func open(t *testing.T, cfg rbd.Config) *rbd.Driver {
	t.Helper()
	d, err := rbd.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestRBDPassesTheSuite(t *testing.T) {
	t.Parallel()
	cluster.Get(t) // skips once instead of in every subtest
	storagetest.Run(t, storagetest.Setup{
		Formats:  []storage.Format{storage.Raw},
		Flat:     true,
		Parallel: true,

		SendsNoTotal: true, // the estimate counts whole objects, and the suite writes much less

		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			cfg := config(t)
			return open(t, cfg), open(t, cfg)
		},
		Small: func(t *testing.T) storage.Driver {
			cfg := plain(t)
			cfg.Pool = "small"
			if err := cluster.Get(t).CreatePool(t.Context(), cephtest.Pool{
				Name: cfg.Pool, PGs: 1, Size: 1, MinSize: 1,
			}); err != nil {
				t.Fatal(err)
			}
			output(t, "ceph", "-c", cfg.Conf, "osd", "pool", "set-quota", cfg.Pool, "max_bytes", "16M")
			return open(t, cfg)
		},
		Missing: func(t *testing.T) storage.Driver {
			cfg := plain(t)
			cfg.Pool = "none"
			return open(t, cfg)
		},
	})
}

func TestSendReportsProgressWithTotalSize(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d := open(t, cfg)
	v := testutil.Value(d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: int64(units.GiB)}))(t)
	image := cfg.Pool + "/" + cfg.Namespace + "/" + storage.BaseName(v.ID)
	write := []string{
		"rbd", "-c", cfg.Conf, "bench", "--io-type", "write", "--io-threads", "1", "--io-total", "8M", image,
	}
	output(t, write...)
	output(t, "rbd", "-c", cfg.Conf, "snap", "create", image+"@before")
	output(t, write...)
	var seen storagetest.ProgressRecorder
	testutil.Must(t, d.Send(t.Context(), v.ID, seen.Writer(t, io.Discard)))
	seen.Check(t)
}

// The Ceph manager reports a new pool only after a delay.
func TestNewPoolIsAvailableImmediately(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"new-1", "new-2", "new-3"} {
		cfg := plain(t)
		cfg.Pool = name
		output(t, "ceph", "-c", cfg.Conf, "osd", "pool", "create", name, "1", "1", "replicated", "--size", "1")
		if c, err := open(t, cfg).Capacity(t.Context()); err != nil || c.Total == 0 {
			t.Errorf("%s: %+v, %v", name, c, err)
		}
	}
}

// unresponsiveDriver returns a driver whose only monitor accepts connections and never responds.
func unresponsiveDriver(t *testing.T) *rbd.Driver {
	t.Helper()
	if _, err := exec.LookPath("rbd"); err != nil {
		t.Skip("needs rbd: install ceph-common")
	}
	monitor, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = monitor.Close() })
	keyring := filepath.Join(t.TempDir(), "keyring")
	if err := os.WriteFile(keyring, []byte(ceph.Keyring("client.admin")), 0o600); err != nil {
		t.Fatal(err)
	}
	return open(t, rbd.Config{Name: "store", Pool: "rbd", MonHost: monitor.Addr().String(), Keyring: keyring})
}

func TestUnresponsiveClusterDoesNotBlockCallers(t *testing.T) {
	d := unresponsiveDriver(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := d.List(ctx); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("List: %v", err)
	}
	if _, err := d.Capacity(ctx); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("Capacity: %v", err)
	}
}

func TestErrorsNameCause(t *testing.T) {
	t.Parallel()
	plain := plain(t)
	ring := filepath.Join(t.TempDir(), "keyring")
	output(t, "ceph", "-c", plain.Conf, "auth", "get-or-create", "client.reader", "mon", "profile rbd", "osd",
		"profile rbd-read-only", "-o", ring)
	for wantText, change := range map[string]func(*rbd.Config){
		"no pool none":                                func(c *rbd.Config) { c.Pool = "none" },
		"no pool rbd with namespace other":            func(c *rbd.Config) { c.Namespace = "other" },
		"rejected this node's key for user nobody":    func(c *rbd.Config) { c.User = "nobody" },
		"no Ceph configuration in /none":              func(c *rbd.Config) { c.Conf = "/none" },
		"check the keyring":                           func(c *rbd.Config) { c.Keyring = "/none" },
		"user reader lacks the required capabilities": func(c *rbd.Config) { c.User, c.Keyring = "reader", ring },
	} {
		cfg := plain
		change(&cfg)
		_, err := open(t, cfg).Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
		if !errors.Is(err, storage.ErrUnavailable) || !strings.Contains(err.Error(), wantText) {
			t.Errorf("%s: got %v", wantText, err)
		}
	}
}

func TestBadConfigurationsAreRefused(t *testing.T) {
	for _, cfg := range []rbd.Config{
		{Name: "store"},
		{Name: "store", Pool: "a/b"},
		{Name: "store", Pool: "rbd", User: "-x"},
		{Name: "-", Pool: "rbd"},
	} {
		if _, err := rbd.New(cfg); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%+v: %v", cfg, err)
		}
	}
}

func TestCheckWritableDetectsReadOnlyKey(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	if err := open(t, cfg).CheckWritable(t.Context()); err != nil {
		t.Error(err)
	}
	if left := output(t, "rbd", "ls", cfg.Pool+"/"+cfg.Namespace, "-c", cfg.Conf); left != "" {
		t.Errorf("the write test left %s", left)
	}
	cfg.User, cfg.Keyring = "looker", filepath.Join(t.TempDir(), "keyring")
	output(t, "ceph", "-c", cfg.Conf, "auth", "get-or-create", "client.looker", "mon", "profile rbd", "osd",
		"profile rbd-read-only", "-o", cfg.Keyring)
	if _, err := open(t, cfg).Capacity(t.Context()); err != nil {
		t.Errorf("it may read: %v", err)
	}
	err := open(t, cfg).CheckWritable(t.Context())
	if want := "user looker cannot write to pool rbd: the capability osd 'profile rbd pool=rbd namespace=" +
		cfg.Namespace + "' is missing"; !errors.Is(err, storage.ErrUnavailable) ||
		!strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestIncompleteImageIsRemoved(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	if _, err := open(t, cfg).Receive(t.Context(), storage.Allocation{VMID: 100},
		strings.NewReader("rbd image v2\n")); err == nil {
		t.Fatal("a truncated stream was accepted")
	}
	if err := testutil.Poll(200*time.Millisecond, testutil.Timeout, func() error {
		if left := output(t, "rbd", "ls", cfg.Pool+"/"+cfg.Namespace, "-c", cfg.Conf); left != "" {
			return fmt.Errorf("%s still exists", left)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// createLargeVolume creates a volume that is slow to remove: without an object map, rbd has to try every object.
func createLargeVolume(t *testing.T, cfg rbd.Config, size string) (volid string) {
	t.Helper()
	output(t, "rbd", "create", "--size", size, "--image-feature", "layering",
		cfg.Pool+"/"+cfg.Namespace+"/vm-100-disk-0", "-c", cfg.Conf)
	return "store:vm-100-disk-0"
}

// untilRemovalBegins returns a context that is canceled when the large volume has lost its name: rbd first moves
// an image to the trash and then removes its data.
func untilRemovalBegins(t *testing.T, cfg rbd.Config) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	var watching sync.WaitGroup
	t.Cleanup(watching.Wait)
	watching.Go(func() {
		defer cancel()
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			image := cfg.Pool + "/" + cfg.Namespace + "/vm-100-disk-0"
			if _, err := sys.Output(ctx, "rbd", "info", image, "-c", cfg.Conf); err != nil {
				return
			}
		}
	})
	return ctx
}

func TestDeleteDoesNotWaitForSlowRemoval(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d, volid := open(t, cfg), createLargeVolume(t, cfg, "200G")
	other, err := d.Allocate(t.Context(), storage.Allocation{VMID: 101, Size: units.MiB})
	if err != nil {
		t.Fatal(err)
	}
	ctx := untilRemovalBegins(t, cfg)
	if err := d.Delete(ctx, volid); err != nil {
		t.Fatal(err)
	}
	if ctx.Err() == nil {
		t.Error("the removal was too fast for the test to be meaningful")
	}
	if volumes, err := d.List(t.Context()); err != nil || len(volumes) != 1 || volumes[0].ID != other.ID {
		t.Errorf("volumes: %+v, %v", volumes, err)
	}
	if tasks := output(t, "ceph", "-c", cfg.Conf, "rbd", "task", "list"); !strings.Contains(tasks,
		`"pool_namespace": "`+cfg.Namespace+`"`) {
		t.Errorf("the removal was not handed over: the manager has %s", tasks)
	}
}

func TestInterruptedRemovalCanBeRetried(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d, volid := open(t, cfg), createLargeVolume(t, cfg, "40G")
	ctx := untilRemovalBegins(t, cfg)
	if _, err := sys.Output(ctx, "rbd", "rm", "--no-progress", cfg.Pool+"/"+cfg.Namespace+"/vm-100-disk-0",
		"-c", cfg.Conf); err == nil {
		t.Fatal("the removal was not interrupted")
	}
	err := d.Delete(t.Context(), volid)
	for end := time.Now().Add(3 * time.Minute); errors.Is(err, storage.ErrInUse) &&
		time.Now().Before(end); err = d.Delete(t.Context(), volid) {
		time.Sleep(time.Second) // the killed program's watch lingers
	}
	if left := output(t, "rbd", "ls", cfg.Pool+"/"+cfg.Namespace, "-c", cfg.Conf); err != nil || left != "" {
		t.Errorf("%v, and %s still exists", err, left)
	}
}

func TestBaseWithClonesIsLeftUnchanged(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d := open(t, cfg)
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
	if err == nil {
		v, err = d.MakeBase(t.Context(), v.ID)
	}
	if err != nil {
		t.Fatal(err)
	}
	clone, err := d.Clone(t.Context(), v.ID, storage.Allocation{VMID: 101})
	if err != nil {
		t.Fatal(err)
	}
	for what, err := range map[string]error{
		"CheckUnused": d.CheckUnused(t.Context(), v.ID), "Delete": d.Delete(t.Context(), v.ID),
	} {
		if !errors.Is(err, storage.ErrInUse) || !strings.Contains(err.Error(), "is the base of vm-101-disk-0") {
			t.Errorf("%s: %v", what, err)
		}
	}
	if snaps := output(t, "rbd", "snap", "ls", cfg.Pool+"/"+cfg.Namespace+"/"+storage.BaseName(v.ID),
		"-c", cfg.Conf); !strings.Contains(snaps, "yes") {
		t.Errorf("its snapshot is no longer protected: %s", snaps)
	}
	if err := errors.Join(d.Delete(t.Context(), clone.ID), d.Delete(t.Context(), v.ID)); err != nil {
		t.Error(err)
	}
}

func TestAnImageIsCopiedSeveralTimesAtOnce(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.Locks = &storage.KeyedMutex{}
	d := open(t, cfg)
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 64 * units.MiB})
	if err != nil {
		t.Fatal(err)
	}
	output(t, "rbd", "bench", "--io-type", "write", "--io-size", "4M", "--io-total", "64M",
		cfg.Pool+"/"+cfg.Namespace+"/vm-100-disk-0", "-c", cfg.Conf)
	image, err := d.Attach(t.Context(), v.ID)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for id := model.VMID(101); id < 107; id++ {
		d := open(t, cfg) // the Sauh node agent also creates a driver for each use
		wg.Go(func() {
			if _, err := d.Copy(t.Context(), storage.Allocation{VMID: id}, storage.Source{
				File: image.Path, Format: storage.Raw, Size: v.Size,
			}); err != nil {
				t.Errorf("for guest %s: %v", id, err)
			}
		})
		time.Sleep(250 * time.Millisecond)
	}
	wg.Wait()
}
