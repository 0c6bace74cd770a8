package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/doctor"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/lab/probe"
	"sauh.dev/sauh/internal/study/result"
)

// powerSwitch is a node's BMC, with a function that checks that a system UUID is the node's.
type powerSwitch struct {
	fence.PowerSwitch
	checkUUID func(uuid string) error
}

// findFenceDevices lists the fence methods, and picks for each node a BMC that the cluster has tested.
func (c *Cluster) findFenceDevices(ctx context.Context) error {
	states, err := c.Login.FenceMethods(ctx)
	if err != nil {
		return err
	}
	for _, s := range states {
		if !slices.Contains(c.fenceMethods, s.Method) {
			c.fenceMethods = append(c.fenceMethods, s.Method)
		}
	}
	if !c.BMC {
		return nil
	}
	c.bmcs = map[string]pveconf.FenceMethod{}
	for _, m := range slices.Backward(c.FenceDevices) {
		tested := slices.ContainsFunc(states, func(s api.HAFenceMethod) bool {
			return s.Method == m.Name() && s.Grade == "rehearsed"
		})
		if tested && m.Type != cephFencing && len(m.Nodes) == 1 && m.UUID != "any" {
			c.bmcs[m.Nodes[0]] = m
		}
	}
	if _, ok := c.bmcs[c.home]; !ok {
		return model.Invalidf("faults", "--fence-config has no BMC of node %s that `sauh ha fence list` shows as "+
			"tested: export the file again, run `sauh ha fence test %[1]s`, choose another --node, "+
			"or use --faults manual", c.home)
	}
	return nil
}

// Check implements Site.
func (c *Cluster) Check(s result.Spec) error {
	if err := c.checkContainers(s.Storage); err != nil && s.Container {
		return err
	}
	full := func(v volume) bool { return v.Name == s.Storage && v.freeBytes < integrityFreeGiB<<30 }
	switch {
	case s.Load == result.ParallelWrites && slices.ContainsFunc(c.volumes, full):
		return fmt.Errorf("storage %s has less than %d GiB free: free some space", s.Storage, integrityFreeGiB)
	case s.Baseline:
		return errors.New("the comparison with bare QMP requires the lab")
	case s.Fault == result.OneWay:
		return errors.New("a one-way partition requires the lab's switches")
	case !s.InjectsFaults():
		return nil
	case len(c.members) < 3:
		return errors.New("faults require at least three nodes")
	case !c.BMC && !c.Manual:
		return errors.New("faults are not allowed: add --faults bmc or --faults manual")
	case s.Fault == result.MajorityOff && (len(c.members) != 3 || c.local != ""):
		return errors.New("it requires exactly three nodes, and a separate machine that runs the study")
	case !c.Manual && !c.byBMC(s.Fault, c.victims(s.Fault)):
		return errors.New("the BMCs cannot cause this fault: use --faults bmc,manual")
	}
	return nil
}

// victims are the nodes that a fault hits.
func (c *Cluster) victims(fault result.Fault) (nodes []string) {
	for _, n := range c.members {
		if (n.Name == c.home) != (fault == result.MajorityOff) {
			nodes = append(nodes, n.Name)
		}
	}
	return nodes
}

func (c *Cluster) byBMC(fault result.Fault, nodes []string) bool {
	lacks := func(n string) bool { _, ok := c.bmcs[n]; return !ok }
	return (fault == result.PowerCut || fault == result.MajorityOff) && !slices.ContainsFunc(nodes, lacks)
}

// atRisk lists the guests, other than the study's, that a fault interrupts. Without quorum, that is all of them.
func (c *Cluster) atRisk(ctx context.Context, fault result.Fault, own string) ([]model.Guest, error) {
	all, err := c.api(c.away).Guests(ctx)
	return slices.DeleteFunc(all, func(g model.Guest) bool {
		return g.Name == own || g.Status == "stopped" || g.Node != c.home && fault != result.MajorityOff
	}), err
}

// Authorize prepares the faults of the experiments: it checks the BMC passwords, lists the guests that will be
// interrupted, and asks for a confirmation. studyID is the Testbed's StudyID.
func (c *Cluster) Authorize(ctx context.Context, studyID string, experiments []result.Spec) error {
	worst := result.PowerCut
	if slices.ContainsFunc(experiments, func(s result.Spec) bool { return s.Fault == result.MajorityOff }) {
		worst = result.MajorityOff
	} else if !slices.ContainsFunc(experiments, result.Spec.InjectsFaults) {
		return nil
	}
	c.switches, c.accepted = map[string]powerSwitch{}, map[model.VMID]bool{}
	for _, n := range c.members {
		if _, ok := c.bmcs[n.Name]; ok && (n.Name == c.home || worst == result.MajorityOff) {
			if err := c.logInToBMC(ctx, n); err != nil {
				return err
			}
		}
	}
	guests, err := c.atRisk(ctx, worst, resourceNameOf(studyID))
	if err != nil {
		return err
	}
	c.Operator.Notify("The study will repeatedly make node %s fail, without a shutdown.", c.home)
	if worst == result.MajorityOff {
		c.Operator.Notify("It will also power off %s together, so that the cluster loses quorum.",
			strings.Join(c.victims(worst), " and "))
	}
	if len(guests) == 0 {
		c.Operator.Notify("No other running guest is on the affected nodes.")
	} else {
		c.Operator.Notify("These other guests will be interrupted, and can lose data:")
	}
	for _, g := range guests {
		c.accepted[g.VMID] = true
		consequence := "not HA-managed: you may have to start it again"
		if g.HA == "started" {
			consequence = "HA-managed"
		}
		c.Operator.Notify("  %s %s on %s (%s)", g.VMID, g.Name, g.Node, consequence)
	}
	c.Operator.Notify("Guests on other nodes also pause for some seconds if their storage is served by an affected " +
		"node, as with Ceph.")
	if ok, err := c.Operator.Confirm("Inject these faults?"); !ok {
		return cmp.Or(err,
			errors.New(
				"the faults were not confirmed, and nothing was changed; omit --faults to run the other experiments",
			))
	}
	return nil
}

// logInToBMC asks for the password, which the cluster does not reveal, and checks that the BMC is the node's.
func (c *Cluster) logInToBMC(ctx context.Context, n model.Node) error {
	m := c.bmcs[n.Name]
	password, err := c.Operator.Secret("BMC password of " + n.Name)
	if err != nil {
		return err
	}
	s := powerSwitch{checkUUID: func(uuid string) error {
		if !corefence.SameSystem(uuid, cmp.Or(m.UUID, n.UUID)) {
			return fmt.Errorf("the BMC at %s belongs to another machine than %s", m.Address, n.Name)
		}
		return nil
	}}
	if s.PowerSwitch, err = fence.NewPowerSwitch(m, password, probe.Now); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	reading, err := s.Status(ctx)
	if err == nil {
		err = s.checkUUID(reading.UUID)
	}
	if err != nil {
		return fmt.Errorf(
			"%w; check the password of user %s and that this machine reaches the BMC of %s, or use --faults manual",
			err, m.User, n.Name,
		)
	}
	c.switches[n.Name] = s
	return nil
}

func (c *Cluster) setFencing(context.Context, string) error { return nil }

func (c *Cluster) inject(ctx context.Context, fault result.Fault, g *Guest, nodes []string) (time.Duration, error) {
	if c.accepted == nil || !slices.Equal(nodes, c.victims(fault)) {
		return 0, errors.New("the fault was not confirmed")
	}
	guests, err := c.atRisk(ctx, fault, c.testbed.resourceName())
	if err != nil {
		return 0, err
	}
	for _, other := range guests {
		if !c.accepted[other.VMID] {
			return 0, fmt.Errorf("guest %s now runs on %s and was not in the confirmation: %w",
				other.VMID, other.Node, ErrAborted)
		}
	}
	if fault == result.LinkCut {
		return c.cutLink(ctx, nodes[0])
	}
	var powerErr error
	begin := c.testbed.Now()
	c.faulty, c.manualFault = nodes, !c.byBMC(fault, nodes)
	switch {
	case fault == result.CablePull:
		c.Operator.Notify("ACTION: unplug all network cables of %s except the BMC's, the guest network last.", nodes[0])
	case fault == result.Hang:
		c.Operator.Notify("ACTION: on %s, run: systemctl kill --signal=SIGSTOP sauh-guard sauh-agent", nodes[0])
	case c.manualFault:
		c.Operator.Notify("ACTION: unplug the power cables of %s.", strings.Join(nodes, " and "))
	default:
		// Ignore cancellation until the nodes are off. Otherwise the cleanup could see them still running, and not
		// power them on again.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), stepTimeout)
		defer cancel()
		powerErr = c.setPower(ctx, false) // a BMC can carry out a command whose response is lost
	}
	at, err := c.awaitUnreachable(ctx, nodes)
	if err != nil {
		return 0, cmp.Or(powerErr, fmt.Errorf("%s did not fail: %w", strings.Join(nodes, " and "), err))
	}
	c.testbed.Logf("%s has failed", strings.Join(nodes, " and "))
	// The guest's last echo is more precise than the polls, and is what a user would notice.
	if now := c.testbed.Now(); fault != result.MajorityOff && fault != result.Hang {
		if last := g.echo.lastReply(now); last > begin-time.Second && now-last > unreachableAfter/2 {
			at = last
		}
	}
	return at, nil
}

// ErrAborted means that the study must not continue until the operator has run it again.
var ErrAborted = errors.New("run the same command again to continue")

// unreachableAfter is how long a node must be unreachable before its fault is taken to have happened.
const unreachableAfter = 2 * time.Second

// awaitUnreachable waits until the nodes are unreachable, and returns the time of their last response.
func (c *Cluster) awaitUnreachable(ctx context.Context, nodes []string) (at time.Duration, err error) {
	at = c.testbed.Now()
	err = Await(ctx, strings.Join(nodes, " and ")+" to fail", longTimeout, func(ctx context.Context) error {
		for _, n := range nodes {
			timeoutCtx, cancel := context.WithTimeout(ctx, unreachableAfter/2)
			if _, err := c.api(n).Version(timeoutCtx); err == nil {
				at = c.testbed.Now()
			}
			cancel()
		}
		if c.testbed.Now()-at < unreachableAfter {
			return errors.New("the API still responds")
		}
		return ctx.Err()
	})
	return at, err
}

// cutLink waits until the node reports that one of its two networks has no link.
func (c *Cluster) cutLink(ctx context.Context, node string) (time.Duration, error) {
	if down, err := c.linkDown(ctx, node); err != nil || down {
		return 0, cmp.Or(err, errors.New("a link is down already: run `sauh doctor`"))
	}
	c.faulty, c.manualFault, c.linkCut = []string{node}, true, true
	c.Operator.Notify("ACTION: unplug the cable of %s to the cluster network (of a bond, all cables), and no other.",
		node)
	err := Await(ctx, "a link of "+node+" to go down", longTimeout, func(ctx context.Context) error {
		down, err := c.linkDown(ctx, node)
		if err == nil && !down {
			err = errors.New("all its links are up")
		}
		return err
	})
	return c.testbed.Now(), err
}

func (c *Cluster) linkDown(ctx context.Context, node string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	seen, err := c.api(node).Doctor(ctx, node)
	return slices.ContainsFunc(seen.Nodes, func(n doctor.Node) bool {
		return slices.ContainsFunc(n.Addresses, func(a doctor.Address) bool { return !a.Up })
	}), err
}

// setPower switches those faulty nodes whose BMC is known.
func (c *Cluster) setPower(ctx context.Context, on bool) error {
	var errs []error
	for _, n := range c.faulty {
		s, ok := c.switches[n]
		if !ok {
			continue
		}
		set := s.PowerOff
		if on {
			set = s.PowerOn
		}
		// A BMC can refuse commands while it carries one out.
		errs = append(errs, Await(ctx, "the BMC of "+n, requestTimeout, func(ctx context.Context) error {
			return set(ctx, s.checkUUID)
		}))
	}
	return errors.Join(errs...)
}

// repair powers the nodes on after any fault, because fencing may have powered them off.
func (c *Cluster) repair(ctx context.Context) error {
	if len(c.faulty) == 0 {
		return nil
	}
	nodes := strings.Join(c.faulty, " and ")
	if c.manualFault {
		c.Operator.Notify("ACTION: reconnect all cables of %s, and power on what is off.", nodes)
	}
	timeout := longTimeout
	if c.repairTimedOut {
		timeout = requestTimeout
	}
	// The cluster can fence a node after it was powered on, so the command is repeated until the node has rejoined.
	var switched time.Time
	err := Await(ctx, nodes+" to return", timeout, func(ctx context.Context) error {
		if time.Since(switched) > requestTimeout {
			if err := c.setPower(ctx, true); err != nil && !c.manualFault && ctx.Err() == nil {
				c.Operator.Notify("ACTION: power on %s yourself: %v", nodes, err)
			}
			switched = time.Now()
		}
		for _, n := range c.faulty {
			if err := c.checkReturned(ctx, n); err != nil {
				return err
			}
		}
		return nil
	})
	if c.repairTimedOut = err != nil && ctx.Err() == nil; err != nil {
		return fmt.Errorf("%w; check the power and cables of %s", err, nodes)
	}
	c.faulty, c.linkCut = nil, false
	return nil
}

func (c *Cluster) checkReturned(ctx context.Context, node string) error {
	timeoutCtx, cancel := context.WithTimeout(ctx, unreachableAfter)
	defer cancel()
	st, err := c.api(node).ClusterStatus(timeoutCtx)
	rejoined := slices.ContainsFunc(st.Nodes, func(n api.NodeStatus) bool {
		return n.Name == node && n.Online && !n.Fenced
	})
	if err != nil || !st.Quorate || !rejoined {
		return cmp.Or(err, errors.New("it has not rejoined the cluster"))
	}
	if c.linkCut {
		if down, err := c.linkDown(ctx, node); err != nil || down {
			return cmp.Or(err, errors.New("a link is still down"))
		}
	}
	return nil
}

// restarted queries each surviving node for the guest's status, because the cluster-wide guest list would wait for the
// failed node.
func (c *Cluster) restarted(
	ctx context.Context, g *Guest, failed string, _ time.Duration,
) (string, time.Duration, bool) {
	for _, n := range c.members {
		if n.Name == failed || n.Witness {
			continue
		}
		if st, err := c.api(n.Name).For(g.kind()).GuestStatus(ctx, n.Name, g.ID); err == nil && st.Status == "running" {
			return n.Name, c.testbed.Now(), true
		}
	}
	return "", 0, false
}
