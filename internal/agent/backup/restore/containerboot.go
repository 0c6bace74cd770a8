package restore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/wait"
)

// testedContainerKeys are the settings that the temporary container of a boot test, which checks that a backup boots,
// keeps besides its volumes. Only lxc.idmap has an effect outside it.
const testedContainerKeys = "arch console cores cpulimit entrypoint env hostname memory nameserver ostype " +
	"searchdomain swap timezone tty lxc.idmap lxc.init.cwd lxc.init.gid lxc.init.groups " +
	"lxc.init.uid lxc.signal.halt"

func (containers) isolate(j *job) error {
	c, kept, conf := j.conf.Container(), strings.Fields(testedContainerKeys), pveconf.NewGuest(model.CT)
	for _, v := range j.volumes {
		kept = append(kept, v.key)
	}
	errs := []error{conf.Set("unprivileged", "1")}
	for _, key := range j.conf.Keys() {
		if value, _ := j.conf.Get(key); slices.Contains(kept, key) {
			errs = append(errs, conf.Set(key, value))
		}
	}
	keepIDMap := !slices.ContainsFunc(c.Raw, mapsNodeIDs)
	if !keepIDMap {
		j.note("lxc.idmap gives the container users or groups of the node, so it is tested with the default map")
	}
	for _, p := range c.Raw {
		if slices.Contains(kept, p.Key) && (keepIDMap || p.Key != "lxc.idmap") {
			errs = append(errs, conf.AddRaw(p.Key, p.Value))
		}
	}
	if c.Features.Nesting || !c.Unprivileged { // systemd needs it in an unprivileged container
		errs = append(errs, conf.Set("features", "nesting=1"))
	}
	if !c.Unprivileged {
		j.note("the container is privileged, and is tested as an unprivileged one")
	}
	j.conf = conf
	return errors.Join(errs...)
}

// mapsNodeIDs reports whether p is an ID range that is invalid or begins below the IDs of containers.
func mapsNodeIDs(p pveconf.Prop) bool {
	r, err := lxc.ParseIDRange(p.Value)
	return p.Key == "lxc.idmap" && (err != nil || r.Host < lxc.DefaultIDMap()[0].Host)
}

// systemdInterval is the polling interval for a container's systemd.
const systemdInterval = 500 * time.Millisecond

// awaitBoot uses systemd's own status if the container has systemd. Any other init counts as booted when it has run for
// steadyTime.
func (containers) awaitBoot(ctx context.Context, p *guest.Process, logf guest.Logf) (string, error) {
	logf("waiting until systemd has started, or until another init has run for %s", steadyTime)
	began, last := time.Now(), ""
	for ; ctx.Err() == nil; wait.Sleep(ctx, systemdInterval) {
		now, answered := systemdState(ctx, lxcct.Of(p))
		switch {
		case !p.Running():
			return "", notBootedError(fmt.Sprintf("its init exited after %s", time.Since(began).Round(time.Second)))
		case now == "running":
			return "systemd has started all units", nil
		case now == "degraded":
			return "systemd has finished starting; some units failed, which is common without a network", nil
		case now == "maintenance":
			return "", notBootedError("systemd is in rescue or emergency mode")
		case now == "initializing" || now == "starting" || now == "stopping":
			last = now
		case answered && last == "" && time.Since(began) >= steadyTime:
			return fmt.Sprintf("its init was still running after %s", steadyTime), nil
		}
	}
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return "", context.Cause(ctx)
	case last != "":
		return "", notBootedError("systemd was still " + last + " at the timeout")
	}
	return "", fmt.Errorf("the timeout ended before the container could be watched for %s; increase it", steadyTime)
}

// systemdState returns the output of `systemctl is-system-running`, which is empty without that program.
func systemdState(ctx context.Context, c *lxcct.Container) (text string, inTime bool) {
	ctx, cancel := context.WithTimeout(ctx, steadyTime)
	defer cancel()
	var out firstBytes
	_, _ = c.Exec(ctx, lxc.Command{Args: []string{"systemctl", "is-system-running"}}, nil, &out, io.Discard)
	return strings.TrimSpace(string(out)), ctx.Err() == nil
}

// firstBytes keeps the start of an untrusted program's output.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	const limit = 64
	*b = append(*b, p[:min(len(p), limit-len(*b))]...)
	return len(p), nil
}
