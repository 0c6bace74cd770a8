//go:build room && machines

package machines

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
)

var (
	onlyScenarios = flag.String("scenarios", "", "comma-separated scenarios to run (default: all)")
	onlyRelease   = flag.String("debian", "", "run on this Debian release, 12 or 13 (default: each scenario's own)")
	hold          = flag.Bool("hold", false, "keep the machines of a failed scenario running until interrupted")
)

type scenario struct {
	name     string
	releases []string
	run      func(t *testing.T, release string)
}

func scenarios() []scenario {
	both := []string{"12", "13"}
	return []scenario{
		{"kvm", both, guestRunsAndMigratesUnderKVM},
		{"freeze", both, isolatedNodeFreezesAndResumesItsGuest},
		{"power", []string{"13"}, powerLossLosesNothingAcknowledged},
		{"watchdog", []string{"12"}, watchdogResetsTheNodeBeforeTheTakeover},
		{"bond", []string{"13"}, bondSurvivesALinkLossAndVLANsStaySeparate},
		{"rollback", both, badNetworkChangeIsRolledBack},
		{"nfs", []string{"13"}, guestRestartsAfterLosingItsNFSLocks},
		{"ceph", []string{"13"}, cephIsHealthyAfterAllNodesReboot},
		{"volumes", []string{"12"}, specialVolumesWorkOnBlockDevices},
		{"replica", []string{"12"}, synchronousReplicasSurviveAPowerLoss},
		{"containers", both, containerIsLimitedAndConfined},
		{"upgrade", []string{"13"}, packageUpgradeRestartsNoGuest},
		{"update", []string{"13"}, clusterUpdateRestartsNoGuest},
		{"iso", []string{"13"}, blankMachinesBecomeAClusterFromTheISO},
	}
}

func TestScenarios(t *testing.T) {
	all := scenarios()
	var known []string
	for _, s := range all {
		known = append(known, s.name)
	}
	wanted := known
	if *onlyScenarios != "" {
		wanted = strings.Split(*onlyScenarios, ",")
	}
	for _, name := range wanted {
		if !slices.Contains(known, name) {
			t.Fatalf("unknown scenario %q: use one or more of %s", name, strings.Join(known, ","))
		}
	}
	if *onlyRelease != "" && codename(*onlyRelease) == "" {
		t.Fatalf("unknown Debian release %q: use 12 or 13", *onlyRelease)
	}
	for _, name := range wanted {
		s := all[slices.Index(known, name)]
		if *onlyRelease != "" && name != "iso" { // it brings its own Debian
			s.releases = []string{*onlyRelease}
		}
		for _, release := range s.releases {
			t.Run(s.name+"/debian"+release, func(t *testing.T) { s.run(t, release) })
		}
	}
}

// hostNetworkEnv names, for the tests, the network namespace in which they were started.
const hostNetworkEnv = "SAUH_MACHINES_HOST_NETWORK"

// TestMain runs the tests in network, mount and PID namespaces of their own, so that no machine, interface or server
// outlives them.
func TestMain(m *testing.M) {
	if os.Getenv(hostNetworkEnv) != "" {
		os.Exit(m.Run())
	}
	var exit *exec.ExitError
	if err := runIsolated(); errors.As(err, &exit) {
		os.Exit(1)
	} else if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runIsolated() error {
	if os.Geteuid() != 0 {
		return errors.New("these tests require root privileges: use sudo")
	}
	network, err := os.Open("/proc/self/ns/net")
	if err != nil {
		return err
	}
	defer network.Close()
	args := append([]string{"--net", "--pid", "--kill-child", "--mount-proc"}, os.Args...)
	cmd := exec.Command("unshare", args...)
	cmd.Env = append(os.Environ(), hostNetworkEnv+"=/proc/1/fd/3")
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = os.Stdout, os.Stderr, []*os.File{network}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

// host runs a program on the host and returns its output.
func host(t *testing.T, argv ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", strings.Join(argv, " "), err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// online is host for a program that downloads packages.
func online(t *testing.T, argv ...string) string {
	t.Helper()
	return host(t, append([]string{"nsenter", "--net=" + os.Getenv(hostNetworkEnv)}, argv...)...)
}
