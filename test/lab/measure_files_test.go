//go:build lab && measure

package labtest

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil/figure"
)

// TestMeasureFiles checks the cluster file system's targets against the disk and network latency of the same run.
func TestMeasureFiles(t *testing.T) {
	r := open(t)
	self, err := os.ReadFile("/proc/self/exe")
	if err == nil {
		err = os.WriteFile(filepath.Join(r.NAS(), "files"), self, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	peer := net.JoinHostPort(r.Node("n2").ClusterAddress, "8006")
	do := func(node, what string) []time.Duration {
		out, err := r.Exec(t.Context(), node, "/srv/nas/files", "files", what, peer).Output()
		var took []time.Duration
		if err == nil {
			err = json.Unmarshal(out, &took)
		}
		if err != nil {
			t.Errorf("%s on %s: %v", what, node, err)
		}
		return took
	}
	row := func(what string, times []time.Duration, percent int, limit time.Duration) {
		f := figure.Percentile("files/"+what, times, percent)
		if limit > 0 {
			f = f.Within(limit)
		}
		f.Report(t)
	}

	row("fdatasync of 1 KiB, p50", do("n1", "fdatasync"), 50, 0)
	row("a TCP connection to another node, p50", do("n1", "connect"), 50, 0)
	write := do("n1", "write")
	row("write and close 1 KiB, p50", write, 50, 4*time.Millisecond)
	row("write and close 1 KiB, p99", write, 99, 25*time.Millisecond)
	row("write another file and rename it, p50", do("n1", "rename"), 50, 6*time.Millisecond)
	row("a read of a file system that does nothing, p50", do("n1", "floor"), 50, 0)
	row("read, p50", do("n1", "read"), 50, 50*time.Microsecond)
	row("from one write to the next, 8 writers", do("n1", "eight"), 50, time.Second/900)

	r.Shell("n1", "echo 0 >"+measuredFile)
	seen := make(chan []time.Duration)
	go func() { seen <- do("n2", "follow") }()
	marked, followed := do("n1", "mark"), <-seen
	var late []time.Duration
	for i := range min(len(marked), len(followed)) {
		// the reader may see it before the write returns
		late = append(late, max(time.Microsecond, followed[i]-marked[i]))
	}
	row("visible on another node after that, p99", late, 99, 10*time.Millisecond)

	go func() { seen <- do("n1", "refused") }()
	r.Unplug("n1")
	figure.Times("files/the longest write until there is no quorum", <-seen).Highest().Within(time.Second).Report(t)
}
