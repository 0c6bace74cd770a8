//go:build lab

package labtest

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

const prometheusAddress = lab.SupervisorAddress + ":9090"

// startPrometheus follows the manual, with the packaged rules. Only their delays and the intervals are shortened.
func (r *testLab) startPrometheus() {
	t, dir := r.t, r.t.TempDir()
	read := func(name string) string { return string(testutil.Value(os.ReadFile("../../" + name))(t)) }
	out := r.HowTo("metrics.md", "Create a token").Run("n1")
	secret := regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`).FindString(out)
	_, config, _ := strings.Cut(read("docs/how-to/metrics.md"), "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	config = "global: {scrape_interval: 2s, evaluation_interval: 2s}\n" + strings.Replace(config, "SECRET", secret, 1)
	for _, node := range nodes() {
		config = strings.Replace(config, node+":8006", r.Node(node).MgmtAddress+":8006", 1)
	}
	rules := regexp.MustCompile(`(?m)^( +for:) \w+$`).ReplaceAllString(read("packaging/monitoring/alerts.yml"), "$1 4s")
	for name, text := range map[string]string{
		"prometheus.yml": config, "alerts.yml": rules, "ca.pem": r.Shell("n1", "cat /var/lib/sauh/certs/ca.pem"),
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	var log strings.Builder
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data",
		"--web.listen-address="+prometheusAddress)
	cmd.Dir, cmd.Stderr = dir, &log
	testutil.Must(t, r.inNetwork(cmd.Start))
	t.Cleanup(func() {
		_ = cmd.Wait() // the test's context has killed it
		if t.Failed() {
			t.Log(log.String())
		}
	})
}

// awaitSeries waits until a query returns exactly the wanted series. Each is given by its label values, in the order
// of the labels' names.
func (r *testLab) awaitSeries(what, query string, want ...string) {
	r.t.Helper()
	client := &http.Client{Transport: &http.Transport{DialContext: r.dial, DisableKeepAlives: true}}
	r.Eventually(what, waitTimeout, func() error {
		resp, err := client.Get("http://" + prometheusAddress + "/api/v1/query?query=" + url.QueryEscape(query))
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		var body struct {
			Data struct {
				Result []struct{ Metric map[string]string }
			}
		}
		if err := json.NewDecoder(resp.Body).Decode(&body); err != nil || resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %w", resp.Status, err)
		}
		var got []string
		for _, series := range body.Data.Result {
			var values []string
			for _, label := range slices.Sorted(maps.Keys(series.Metric)) {
				values = append(values, series.Metric[label])
			}
			got = append(got, strings.Join(values, " "))
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
	r.t.Logf("%s: %s", clock(), what)
}

func TestPrometheusAlertsFollowAPowerCut(t *testing.T) {
	if _, err := exec.LookPath("prometheus"); err != nil {
		t.Skip("Prometheus is not installed: run `sudo make test-full`")
	}
	// The lab's nodes see the host's disks, whose state is not the test's.
	const alerts = `count by (alertname, node, vmid) (ALERTS{alertstate="firing",` +
		`alertname!~"Sauh(Disk.*|Root.*|StorageFilling|StorageAlmostFull)"})`
	r := open(t)
	r.startPrometheus()
	r.Guest(100).On("n3").WithHA()
	r.awaitSeries("the guest is protected", `count by (vmid, verdict) (sauh_ha_verdict)`, "protected 100")
	r.awaitSeries("all nodes are scraped", `count by (job) (up == 1) == 3`, "sauh")
	r.awaitSeries("no alert fires", alerts)

	r.PowerOff("n3")
	r.awaitSeries("the lost node and its consequences are reported", alerts,
		"SauhGuestUnprotected 100", "SauhNoFailureTolerated", "SauhNodeNotScraped", "SauhNodeOffline n3")
	r.awaitSeries("one other node runs the guest", `count by (vmid) (sauh_guest_up == 1) == 1`, "100")

	r.PowerOff("n2")
	r.awaitSeries("the loss of quorum is reported", alerts, "SauhNoQuorum", "SauhNodeNotScraped")

	r.PowerOn("n2")
	r.PowerOn("n3")
	r.awaitSeries("the guest is protected again", `count by (vmid, verdict) (sauh_ha_verdict)`, "protected 100")
	r.awaitSeries("all alerts have ended", alerts)
}
