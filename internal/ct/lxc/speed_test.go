package lxc

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/reflink/reflinktest"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// benchVolume returns a raw volume whose file system needs no further initialization.
func benchVolume(b *testing.B, dir, key string) Mount {
	b.Helper()
	img := Image{filepath.Join(dir, key+".raw"), storage.Raw}
	output(b, "mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0", img.Path, "2G")
	return Mount{Key: key, Volume: "test:" + key, Image: img, Path: "/" + key}
}

func output(b *testing.B, argv ...string) string {
	b.Helper()
	cmd := exec.CommandContext(b.Context(), argv[0], argv[1:]...)
	cmd.Dir = "/"
	out, err := cmd.CombinedOutput()
	if err != nil {
		b.Fatalf("%q: %v: %s", argv, err, out)
	}
	return string(out)
}

// mountAt makes the file system of a loop device available in a directory that any user can reach.
func mountAt(b *testing.B, loop, dir string) string {
	b.Helper()
	testutil.Must(b, os.Mkdir(dir, 0o755))
	testutil.Must(b, unix.Mount(loop, dir, "ext4", 0, ""))
	b.Cleanup(func() { _, _ = unix.Unmount(dir, 0), os.Remove(dir) })
	return dir
}

// fio returns the requests per second of a direct I/O workload.
func fio(b *testing.B, dir, pattern, size string, depth int) float64 {
	b.Helper()
	var result struct {
		Jobs []struct{ Read, Write struct{ IOPS float64 } }
	}
	text := output(b, "fio", "--name=file", "--directory="+dir, "--size=512M", "--direct=1", "--ioengine=libaio",
		"--time_based", "--runtime=1", "--output-format=json", "--rw="+pattern, "--bs="+size,
		fmt.Sprint("--iodepth=", depth))
	testutil.Must(b, json.Unmarshal([]byte(text), &result))
	return result.Jobs[0].Read.IOPS + result.Jobs[0].Write.IOPS
}

// postgres starts a server in dir, and returns a function that measures its transactions per second.
func postgres(b *testing.B, dir string) func() float64 {
	b.Helper()
	installed, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(installed) == 0 {
		b.Skip("needs the package postgresql")
	}
	data := dir + "/data"
	argv := func(program string, args ...string) []string {
		return append([]string{"setpriv", "--reuid=nobody", installed[0] + "/" + program}, args...)
	}
	output(b, "install", "-d", "-o", "nobody", "-m", "700", data)
	output(b, argv("initdb", "--no-sync", "--no-locale", data)...)
	output(b, argv("pg_ctl", "-D", data, "-l", data+"/log", "-o", "-h '' -k "+data, "start")...)
	b.Cleanup(func() {
		stop := argv("pg_ctl", "-D", data, "stop")
		_ = exec.Command(stop[0], stop[1:]...).Run()
	})
	output(b, argv("pgbench", "-h", data, "-i", "-q", "-s", "10", "postgres")...)
	return func() float64 {
		text := output(b, argv("pgbench", "-h", data, "-c", "8", "-T", "3", "postgres")...)
		return testutil.Value(strconv.ParseFloat(regexp.MustCompile(`tps = (\S+)`).FindStringSubmatch(text)[1], 64))(b)
	}
}

// compare alternates between two measurements, and checks the ratio of their medians unless target is 0.
func compare(b *testing.B, what string, target float64, own, baseline func() float64) {
	b.Helper()
	var owns, baselines []float64
	for range figure.Runs(2) {
		owns, baselines = append(owns, own()), append(baselines, baseline())
	}
	result := figure.Median("volume/"+what, owns, "").Against(figure.Median("", baselines, "").Value)
	if target > 0 {
		result = result.AtLeast(target)
	}
	result.Report(b)
}

// The baseline is ext4 on a loop device with direct I/O, on the same XFS. The workloads run outside the container, on
// its mounted volumes.
func BenchmarkVolume(b *testing.B) {
	xfs := reflinktest.Dir(b, 16<<30)
	s, direct, slow := newSpec(b), benchVolume(b, xfs, "mp0"), benchVolume(b, b.TempDir(), "mp1")
	direct.Direct = true
	store := onFaultyStorage(b, &slow)
	s.Mounts = append(s.Mounts, direct, slow, benchVolume(b, xfs, "mp2"))
	p := start(b, s)
	image := testutil.Value(os.OpenFile(benchVolume(b, xfs, "plain").Image.Path, os.O_RDWR, 0))(b)
	defer image.Close()
	loop := testutil.Value(sys.AttachDirectLoop(image))(b)
	defer loop.Close()
	own, plain := mountAt(b, p.LoopDevice("mp0"), "/run/own"), mountAt(b, loop.Name(), "/run/plain")
	served := mountAt(b, p.LoopDevice("mp2"), "/run/served")
	for _, c := range []struct {
		what, pattern, size string
		depth               int
		servedTarget        float64
	}{
		{"4 KiB random reads per second, depth 32", "randread", "4k", 32, 0.3},
		{"4 KiB random writes per second, depth 32", "randwrite", "4k", 32, 0.3},
		{"sequential read in MiB/s, depth 1", "read", "1M", 1, 0.8},
		{"sequential read in MiB/s, depth 8", "read", "1M", 8, 0.8},
	} {
		in := func(dir string) func() float64 {
			return func() float64 { return fio(b, dir, c.pattern, c.size, c.depth) }
		}
		b.Run(c.pattern+strconv.Itoa(c.depth), func(b *testing.B) {
			compare(b, c.what, 0.9, in(own), in(plain))
			compare(b, "storage daemon/"+c.what, c.servedTarget, in(served), in(plain))
		})
	}
	b.Run("latency", func(b *testing.B) {
		dir := p.volumePath("mp1")
		fio(b, dir, "read", "1M", 1) // it creates the file
		store.intercept(func(string) syscall.Errno {
			_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(2*time.Millisecond))), nil) // Go's timers are coarser
			return 0
		})
		for _, pattern := range []string{"randread", "randwrite"} {
			compare(b, "2 ms of latency, depth 32 against 1/"+pattern, 16,
				func() float64 { return fio(b, dir, pattern, "4k", 32) }, func() float64 {
					return fio(b, dir, pattern, "4k", 1)
				})
		}
	})
	b.Run("pgbench", func(b *testing.B) {
		baseline := postgres(b, plain)
		compare(b, "pgbench transactions per second", 0.9, postgres(b, own), baseline)
		compare(b, "storage daemon/pgbench transactions per second", 0.8, postgres(b, served), baseline)
	})
	b.Run("snapshot", func(b *testing.B) {
		compare(b, "writes after a snapshot", 0, func() float64 {
			clone := testutil.Value(reflink.Clone(direct.Image.Path))(b)
			defer clone.Close()
			return fio(b, own, "randwrite", "4k", 32)
		}, func() float64 { return fio(b, plain, "randwrite", "4k", 32) })
	})
	const limitMiB = 30
	var total float64
	for name, pid := range map[string]int{"monitor": p.PID(), "daemon": p.DaemonPID(), "server": p.state.Server.PID} {
		_, rest, _ := strings.Cut(string(testutil.Value(os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid)))(b)),
			"Pss:")
		mib := testutil.Value(strconv.ParseFloat(strings.Fields(rest)[0], 64))(b) / 1024
		fmt.Printf("memory (PSS) of the %s after these workloads: %.1f MiB\n", name, mib)
		total += mib
	}
	figure.Of("volume/memory", total, "MiB").AtMost(limitMiB).Report(b)
}
