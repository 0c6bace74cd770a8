package agent_test

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

// get requests all resources from a server, and returns the duration and the length of the response.
func (c *largeCluster) get(client *http.Client, server string) (time.Duration, int, error) {
	req, err := http.NewRequestWithContext(c.T.Context(), http.MethodGet, server+"/api2/json/cluster/resources", nil)
	if err != nil {
		return 0, 0, err
	}
	req.Header.Set("Authorization", "PVEAPIToken=mon@pve!tk="+simSecret)
	req.Header.Set("Accept-Encoding", "gzip") // as most clients do; decompression is not measured
	begun := time.Now()
	resp, err := client.Do(req)
	if err != nil {
		return 0, 0, err
	}
	defer resp.Body.Close()
	n, err := io.Copy(io.Discard, resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("the answer is %s", resp.Status)
	}
	return time.Since(begun), int(n), err
}

func percentile(timings []time.Duration, fraction float64) time.Duration {
	slices.Sort(timings)
	return timings[min(int(fraction*float64(len(timings))), len(timings)-1)]
}

// peakMiB returns the peak memory of this process: the agent with its store, the simulated nodes and the clients.
func peakMiB(b testing.TB) float64 {
	b.Helper()
	text, err := os.ReadFile("/proc/self/status")
	testutil.Must(b, err)
	m := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(text)
	kib, err := strconv.ParseFloat(string(m[1]), 64)
	testutil.Must(b, err)
	return kib / 1024
}

// resetPeak makes peakMiB forget earlier benchmarks.
func resetPeak(b *testing.B) {
	b.Helper()
	debug.FreeOSMemory()
	testutil.Must(b, os.WriteFile("/proc/self/clear_refs", []byte("5"), 0o200))
}

// minSamples is the number of seconds for which the benchmark polls.
const minSamples = 5

// compressionTime is how long this machine takes to compress the whole resource list once.
func (c *largeCluster) compressionTime() time.Duration {
	list := state.MustJSON(c.resourcesOf())
	var timings []time.Duration
	for range minSamples {
		start := time.Now()
		z := gzip.NewWriter(io.Discard)
		testutil.Value(z.Write(list))(c.T)
		testutil.Must(c.T, z.Close())
		timings = append(timings, time.Since(start))
	}
	return percentile(timings, 0.5)
}

// One client polls once a second, so that it shares no cached response with another client. It then polls right after a
// guest has changed. Both kinds of response must take at most 60 ms, and less time than compressing the list. See
// docs/reference/performance.md.
func BenchmarkResourcesOfALargeCluster(b *testing.B) {
	const mostMiB = 400
	resetPeak(b)
	c := newLargeClusterOnEtcd(b, 256, 20000)
	client := c.srv.Client()
	_, n, err := c.get(client, c.srv.URL)
	testutil.Must(b, err)
	get := func() time.Duration {
		took, _, err := c.get(client, c.srv.URL)
		testutil.Must(b, err)
		return took
	}
	var timings, changed []time.Duration
	for range figure.Runs(minSamples) {
		time.Sleep(time.Second)
		timings = append(timings, get())
	}
	for i := range len(timings) {
		time.Sleep(time.Second)
		c.Put(model.GuestConfigKey("n2", 100000), fmt.Sprintf("name: new-%d\nmemory: 512\n", i))
		changed = append(changed, get())
	}
	peak := peakMiB(b) // before the baseline allocates
	baseline := c.compressionTime()
	b.ReportMetric(0, "ns/op") // the benchmark sleeps most of the time
	b.ReportMetric(baseline.Seconds()*1000, "baseline-ms")
	b.ReportMetric(float64(n)/(1<<20), "MiB/answer")
	if max(percentile(timings, 0.5), percentile(changed, 0.5)) > baseline {
		b.Errorf("median %v, after a change %v; want at most the %v that compressing the list takes",
			percentile(timings, 0.5), percentile(changed, 0.5), baseline)
	}
	figure.Times("api/median", timings).Within(60 * time.Millisecond).Report(b)
	figure.Times("api/median after a change", changed).Within(60 * time.Millisecond).Report(b)
	figure.Of("api/peak memory", peak, "MiB").AtMost(mostMiB).Report(b)
}
