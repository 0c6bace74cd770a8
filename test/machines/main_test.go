//go:build lab && machines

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
	hold          = flag.Bool("hold", false, "keep the machines of a failed scenario running until interrupted")
)

type scenario struct {
	name string
	run  func(t *testing.T)
}

func scenarios() []scenario {
	return []scenario{
		{"kvm", guestRunsAndMigratesUnderKVM},
		{"freeze", isolatedNodeFreezesAndResumesItsGuest},
		{"power", powerLossLosesNothingAcknowledged},
		{"watchdog", watchdogResetsTheNodeBeforeTheTakeover},
		{"bond", bondSurvivesALinkLossAndVLANsStaySeparate},
		{"rollback", badNetworkChangeIsRolledBack},
		{"nfs", guestRestartsAfterLosingItsNFSLocks},
		{"ceph", cephIsHealthyAfterAllNodesReboot},
		{"volumes", specialVolumesWorkOnBlockDevices},
		{"replica", synchronousReplicasSurviveAPowerLoss},
		{"containers", containerIsLimitedAndConfined},
		{"upgrade", packageUpgradeRestartsNoGuest},
		{"update", clusterUpdateRestartsNoGuest},
		{"iso", blankMachinesBecomeAClusterFromTheISO},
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
	for _, name := range wanted {
		t.Run(name, all[slices.Index(known, name)].run)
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

// hostWithNetwork is like host, for a program that downloads packages.
func hostWithNetwork(t *testing.T, argv ...string) string {
	t.Helper()
	return host(t, append([]string{"nsenter", "--net=" + os.Getenv(hostNetworkEnv)}, argv...)...)
}
