package lab

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// nodeBootScript is where a node sees its boot script.
const nodeBootScript = "/etc/sauh/" + bootScriptName

const (
	bootScriptName = "lab-boot.sh"
	// bootScriptTimeout is how long a boot waits for its script; it is within bootTimeout.
	bootScriptTimeout = 20 * time.Second
)

// SetBootScript stores a shell script for a node, or for the lab itself (SupervisorName), and runs it now. From then on
// a node runs it at each boot, before its units and before its NICs have a carrier; the lab runs it when it starts,
// before the nodes boot. Daemons that the script starts keep running. It must be safe to run twice.
func (r *Lab) SetBootScript(ctx context.Context, node, script string) error {
	if _, err := r.call(ctx, request{Op: "exec", Node: node}); err != nil { // check that the node exists and is on
		return err
	}
	file, inside := filepath.Join(nodesPath(r.dir), node, "etc", bootScriptName), nodeBootScript
	if node == SupervisorName {
		file = filepath.Join(setupPath(r.dir), bootScriptName)
		inside = file
	}
	if err := sys.WriteFile(file, []byte(script)); err != nil {
		return err
	}
	if out, err := r.Exec(ctx, node, "sh", inside).CombinedOutput(); err != nil {
		return fmt.Errorf("run the boot script of %s: %w: %s", node, err, bytes.TrimSpace(out))
	}
	return nil
}

// runBootScript runs the script in a cgroup, if the file exists, and waits for it. The reaper must be running. A script
// that takes too long is left running.
func runBootScript(reaper *sys.Reaper, script, cgroupDir string, out *os.File) error {
	if !exists(script) {
		return nil
	}
	if err := os.MkdirAll(cgroupDir, 0o755); err != nil {
		return err
	}
	cgroup, err := os.Open(cgroupDir)
	if err != nil {
		return err
	}
	defer cgroup.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	_, ended, err := reaper.Start("/bin/sh", []string{"sh", script}, &os.ProcAttr{
		Dir: "/", Env: initEnvironment(), Files: []*os.File{null, out, out},
		Sys: &syscall.SysProcAttr{Setsid: true, UseCgroupFD: true, CgroupFD: int(cgroup.Fd())},
	})
	if err != nil {
		return fmt.Errorf("start %s: %w", script, err)
	}
	select {
	case st := <-ended:
		if st.ExitStatus() != 0 {
			return fmt.Errorf("%s: %s", script, describe(st))
		}
		return nil
	case <-time.After(bootScriptTimeout):
		return fmt.Errorf("%s is still running after %v", script, bootScriptTimeout)
	}
}

// runNodeBootScript runs the boot script in a node's init. A failing script is logged and does not stop the boot, so
// that you can enter the node and fix it.
func runNodeBootScript(reaper *sys.Reaper) error {
	if !exists(nodeBootScript) {
		return nil
	}
	out, err := openLog("lab-boot")
	if err != nil {
		return err
	}
	defer out.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		defer cancel()
		if err := runBootScript(reaper, nodeBootScript, unitCgroup(Unit{Name: "lab-boot"}), out); err != nil {
			fmt.Fprintln(out, err)
		}
	}()
	reaper.Run(ctx)
	return nil
}
