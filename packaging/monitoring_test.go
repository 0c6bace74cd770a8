package packaging_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"sauh.dev/sauh/internal/testutil"
)

// promtool runs Prometheus's tool on a file with the given content.
func promtool(t *testing.T, content any, args ...string) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil {
		t.Skip("promtool is not installed: run `sudo make test`")
	}
	file := filepath.Join(t.TempDir(), "input.yml")
	testutil.Must(t, os.WriteFile(file, testutil.Value(json.Marshal(content))(t), 0o600))
	if out, err := exec.CommandContext(t.Context(), "promtool", append(args, file)...).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

type object = map[string]any

// healthy is a node on which no alert may fire. Time starts at 0, and a day has 86400 seconds.
const healthy = `up 1
sauh_build_info 1
sauh_cluster_quorate 1
sauh_cluster_node_online{node="n2"} 1
sauh_heartbeat_link_up{network="cluster"} 1
etcd_mvcc_db_total_size_in_bytes 79
etcd_server_quota_backend_bytes 100
sauh_ha_verdict{vmid="100",verdict="protected"} 1
sauh_ha_verdict{vmid="101",verdict="inactive"} 1
sauh_ha_tolerated_node_failures 1
sauh_replication_paused{id="100-0",vmid="100"} 0
sauh_replication_in_sync{id="100-0",vmid="100"} 1
sauh_replication_failures{id="100-0",vmid="100"} 0
sauh_replication_next_sync_timestamp_seconds{id="101-0",vmid="101"} 0
sauh_backup_job_failed{id="nightly"} 0
sauh_guest_backup_interval_seconds{vmid="100"} 86400
sauh_guest_backup_timestamp_seconds{vmid="100",storage="nas"} -100000
sauh_guest_backup_timestamp_seconds{vmid="100",storage="former"} -9000000
sauh_guest_backup_timestamp_seconds{vmid="102",storage="nas"} -9000000
sauh_storage_up{storage="nas"} 1
sauh_storage_size_bytes{storage="nas"} 100
sauh_storage_used_bytes{storage="nas"} 84
sauh_storage_size_bytes{storage="bucket"} 0
sauh_storage_used_bytes{storage="bucket"} 5
sauh_node_root_size_bytes 100
sauh_node_root_used_bytes 84
sauh_disk_healthy{disk="/dev/sda"} 1
sauh_disk_endurance_left_ratio{disk="/dev/sda"} 0.1
sauh_zfs_pool_healthy{pool="tank"} 1
sauh_ceph_health 0
sauh_certificate_start_timestamp_seconds{certificate="custom"} -6000000
sauh_certificate_expiry_timestamp_seconds{certificate="custom"} 1300000
sauh_certificate_start_timestamp_seconds{certificate="cluster"} -340000
sauh_certificate_expiry_timestamp_seconds{certificate="cluster"} 170000
up{job="printer"} 0`

// faults has a line for each change to healthy: a series, its values by minute, and the alerts that fire after an hour.
const faults = `up 1
up 0 SauhNodeNotScraped
sauh_build_info stale SauhMetricsMissing
sauh_cluster_quorate 0 SauhNoQuorum
sauh_cluster_node_online{node="n2"} 0 SauhNodeOffline
sauh_cluster_node_online{node="n2"} 1x59,0
sauh_heartbeat_link_up{network="cluster"} 0 SauhNetworkDown
etcd_mvcc_db_total_size_in_bytes 81 SauhStoreAlmostFull
etcd_server_quota_backend_bytes 0
sauh_ha_verdict{vmid="103",verdict="down"} 1 SauhGuestDown
sauh_ha_verdict{vmid="103",verdict="unprotected"} 1 SauhGuestUnprotected
sauh_ha_verdict{vmid="103",verdict="unprotected"} _x55,1
sauh_ha_tolerated_node_failures 0 SauhNoFailureTolerated
sauh_replication_paused{id="100-0",vmid="100"} 1 SauhGuestPausedByReplication
sauh_replication_in_sync{id="100-0",vmid="100"} 0 SauhReplicaOutOfSync
sauh_replication_failures{id="100-0",vmid="100"} 2 SauhReplicationFailing
sauh_replication_next_sync_timestamp_seconds{id="101-0",vmid="101"} -900 SauhReplicationOverdue
sauh_backup_job_failed{id="nightly"} 1 SauhBackupJobFailed
sauh_guest_backup_timestamp_seconds{vmid="100",storage="nas"} -110000 SauhGuestBackupTooOld
sauh_guest_backup_interval_seconds{vmid="100"} 3600 SauhGuestBackupTooOld
sauh_guest_backup_interval_seconds{vmid="104"} 86400
sauh_storage_up{storage="nas"} 0 SauhStorageDown
sauh_storage_used_bytes{storage="nas"} 86 SauhStorageFilling
sauh_storage_used_bytes{storage="nas"} 96 SauhStorageFilling SauhStorageAlmostFull
sauh_node_root_used_bytes 86 SauhRootFileSystemFilling
sauh_disk_healthy{disk="/dev/sda"} 0 SauhDiskFailing
sauh_disk_endurance_left_ratio{disk="/dev/sda"} 0.09 SauhDiskWornOut
sauh_zfs_pool_healthy{pool="tank"} 0 SauhZFSPoolUnhealthy
sauh_ceph_health 1 SauhCephWarning
sauh_ceph_health 2 SauhCephError
sauh_certificate_expiry_timestamp_seconds{certificate="custom"} 1200000 SauhCertificateExpiring
sauh_certificate_expiry_timestamp_seconds{certificate="cluster"} -1 SauhCertificateExpiring`

// alertTest is a test of promtool in which exactly the given alerts fire after some minutes. The last value of each
// series repeats, and a later line replaces an earlier one.
func alertTest(name, lines string, minutes int, alerts []string) object {
	byName := map[string]string{}
	for line := range strings.Lines(lines) {
		fields := strings.Fields(line)
		byName[fields[0]] = strings.ReplaceAll(fields[1], ",", " ")
	}
	var series, samples []object
	for name, values := range byName {
		if metric, labels, _ := strings.Cut(name, "{"); !strings.Contains(labels, "job=") {
			name = metric + `{job="sauh",instance="n1:8006",` + strings.TrimSuffix(labels, "}") + "}"
		}
		if values != "stale" {
			series = append(series, object{"series": name, "values": fmt.Sprint(values, "x", minutes)})
		}
	}
	for _, alert := range alerts {
		samples = append(samples, object{"labels": `{alertname="` + alert + `"}`, "value": 1})
	}
	return object{"name": name, "interval": "1m", "input_series": series, "promql_expr_test": []object{{
		"expr": `count by (alertname) (ALERTS{alertstate="firing"})`, "eval_time": fmt.Sprint(minutes, "m"),
		"exp_samples": samples,
	}}}
}

func TestEachAlertFiresForItsFaultAndForNoOther(t *testing.T) {
	rules := testutil.Value(filepath.Abs("monitoring/alerts.yml"))(t)
	tested := []string{"SauhGuestHasNoBackup"}
	var tests []object
	for line := range strings.Lines(faults) {
		alerts := strings.Fields(line)[2:]
		tests, tested = append(tests, alertTest(line, healthy+"\n"+line, 60, alerts)), append(tested, alerts...)
	}
	promtool(t, object{"rule_files": []string{rules}, "evaluation_interval": "2m", "tests": tests}, "test", "rules")
	slow := alertTest("no backup", "sauh_build_info 1\n"+`sauh_guest_backup_interval_seconds{vmid="100"} 86400`, 31*60,
		tested[:1])
	promtool(t, object{"rule_files": []string{rules}, "evaluation_interval": "1h", "tests": []object{slow}},
		"test", "rules")

	var file struct {
		Groups []struct{ Rules []struct{ Alert string } }
	}
	testutil.Must(t, yaml.Unmarshal(testutil.Value(os.ReadFile(rules))(t), &file))
	for _, group := range file.Groups {
		for _, rule := range group.Rules {
			if !slices.Contains(tested, rule.Alert) {
				t.Errorf("no test makes %s fire", rule.Alert)
			}
		}
	}
}

func TestTheDashboardsQueriesAreValid(t *testing.T) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	testutil.Must(t, json.Unmarshal(testutil.Value(os.ReadFile("monitoring/dashboard.json"))(t), &dashboard))
	var rules []object
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			expr := strings.ReplaceAll(target.Expr, "$__rate_interval", "1m")
			rules = append(rules, object{"record": fmt.Sprint("query", len(rules)), "expr": expr})
		}
	}
	if len(rules) == 0 {
		t.Fatal("the dashboard has no queries")
	}
	promtool(t, object{"groups": []object{{"name": "dashboard", "rules": rules}}}, "check", "rules")
}
