//go:build lab

package labtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// webLab starts the lab of `make up`.
func webLab(t *testing.T) *upLab {
	t.Helper()
	u := newUpLab(t, "web")
	u.up("--no-container")
	return u
}

// runSpecs runs Playwright specs from web/e2e, one after the other, with the UI that is embedded in the binary.
// Screenshots are saved in out/web/screens.
func (u *upLab) runSpecs(specs ...string) {
	t := u.t
	t.Helper()
	out, err := filepath.Abs("../../out/web")
	testutil.Must(t, err)
	guest, err := binary("SAUH_GUEST_BIN", "sauh-guest")
	testutil.Must(t, err)
	for _, spec := range specs {
		t.Run(spec, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "node_modules/.bin/playwright", "test", "e2e/"+spec,
				"--output", filepath.Join(out, "failures", spec))
			cmd.Dir = "../../web"
			cmd.Env = append(os.Environ(), "SAUH_URL="+u.find(`n1 +(https://\S+)`),
				"SAUH_CLUSTER_URL="+u.find(`address +(https://[^/]+)/`), "SAUH_PASSWORD="+u.find(`(\S+)\s*$`),
				"SAUH_BINARY="+u.sauh, "SAUH_GUEST_BINARY="+guest, "SAUH_LAB="+u.name, "SAUH_WEB_OUT="+out,
				"SAUH_WEB_DIST=", "FORCE_COLOR=0")
			output, err := cmd.CombinedOutput()
			t.Logf("%s", output)
			if err != nil {
				t.Errorf("playwright: %v; `make setup-test` installs what it needs", err)
			}
		})
	}
}

func TestTheWebUICreatesAndMigratesAGuest(t *testing.T) {
	webLab(t).runSpecs("scenarios/basic.spec.ts")
}

func TestTheWebUISetsUpZFSWithReplication(t *testing.T) { webLab(t).runSpecs("scenarios/zfs.spec.ts") }

func TestTheWebUISetsUpCeph(t *testing.T) { webLab(t).runSpecs("scenarios/ceph.spec.ts") }

func TestTheWebUISurvivesLossOfItsNodeAndOfQuorum(t *testing.T) {
	webLab(t).runSpecs("scenarios/outage.spec.ts")
}

func TestTheWebUIRecoversALostMajority(t *testing.T) { webLab(t).runSpecs("scenarios/recover.spec.ts") }

func TestTheWebUICreatesAndJoinsACluster(t *testing.T) { webLab(t).runSpecs("scenarios/setup.spec.ts") }

func TestTheWebUIUpdatesTheClusterThroughItsAddress(t *testing.T) {
	webLab(t).runSpecs("scenarios/update.spec.ts")
}

func TestTheWebUIAddsAWitness(t *testing.T) { webLab(t).runSpecs("scenarios/witness.spec.ts") }

func TestTheWebUIGivesAUserADebianContainerThatSurvivesAPowerCut(t *testing.T) {
	skipWithoutDebian(t)
	webLab(t).runSpecs("scenarios/selfservice.spec.ts")
}

func TestEveryScreenOfTheWebUI(t *testing.T) {
	specs, err := filepath.Glob("../../web/e2e/*.spec.ts")
	if err != nil || len(specs) == 0 {
		t.Fatalf("no specs: %v", err)
	}
	for i := range specs {
		specs[i] = filepath.Base(specs[i])
	}
	for i, half := range [][]string{specs[:len(specs)/2], specs[len(specs)/2:]} { // two labs, which can overlap
		t.Run(fmt.Sprint("lab", i+1), func(t *testing.T) {
			u := webLab(t)
			for _, node := range []string{"n1", "n2", "n3"} { // for the replication screens
				u.lab("exec " + node + " -- sauh disk zfs create tank /dev/disk1 --add-storage")
			}
			u.runSpecs(half...)
		})
	}
}
