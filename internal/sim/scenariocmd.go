package sim

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// command executes one command of a scenario. Commands that only control Proxmox VE's test harness (skip-round,
// versions) are ignored.
func (s *sim) command(text string) error {
	w := strings.Fields(text)
	s.trace(nil, "COMMAND %s", text)
	if len(w) < 2 {
		return fmt.Errorf("unknown command %q", text)
	}
	switch w[0] {
	case "delay", "skip-round", "pve-manager-version":
		return nil
	case "service":
		return s.serviceCommand(w)
	}
	n := s.nodeNamed(w[1])
	if n == nil {
		return fmt.Errorf("command %q: node %s does not exist", text, w[1])
	}
	switch w[0] {
	case "power":
		s.power(n, len(w) > 2 && w[2] == "on")
	case "network":
		s.network(n, len(w) > 2 && w[2] == "on")
	case "reboot":
		n.shutDown(ha.NodeReboot)
	case "shutdown":
		n.shutDown(ha.NodeShutdown)
	case "restart-lrm":
		n.killAgent()
		s.after(2*time.Second, &n.machine, n.startAgent)
	case "crm":
		return s.managerCommand(n, w[2:])
	case "cfs":
		n.storeDenied = len(w) > 3 && w[2] == "rw" && w[3] == "fail"
		if a := n.agent; a != nil && !n.storeDenied {
			a.ha.changed(a)
		}
	default:
		return fmt.Errorf("unknown command %q", text)
	}
	return nil
}

// power switches a node on or off. Switching it on also connects its network.
func (s *sim) power(n *node, on bool) {
	if !on {
		n.powerOff("power off")
		return
	}
	s.network(n, true)
	n.bmc.on(s.now)
	n.boot()
}

// network connects or disconnects the node's network.
func (s *sim) network(n *node, on bool) {
	for _, o := range s.nodes {
		if o == n {
			continue
		}
		for _, l := range []*link{s.link(n, o), s.link(o, n)} {
			bit := 1 << n.i
			if on {
				l.down &^= bit
			} else {
				l.down |= bit
			}
		}
	}
	s.topologyChanged()
}

// managerCommand executes one of the reference's crm commands.
func (s *sim) managerCommand(n *node, w []string) error {
	switch strings.Join(w, " ") {
	case "stop":
		n.noManager = true
	case "start":
		n.noManager = false
		if a := n.agent; a != nil {
			a.ha.changed(a)
		}
	case "enable-node-maintenance":
		s.write(op{model.HARequestPrefix + n.name, ha.NodeRequest{Maintenance: true}})
	case "disable-node-maintenance":
		s.write(op{model.HARequestPrefix + n.name, ha.NodeRequest{}})
	case "disarm-ha freeze":
		s.write(op{model.HAModeKey, ha.Mode{Disarm: ha.DisarmFreeze}})
	case "disarm-ha ignore":
		s.write(op{model.HAModeKey, ha.Mode{Disarm: ha.DisarmIgnore}})
	case "arm-ha":
		s.write(op{model.HAModeKey, ha.Mode{}})
	default:
		return fmt.Errorf("unknown command \"crm %s %s\"", n.name, strings.Join(w, " "))
	}
	return nil
}

// write commits a user's writes through any node, once there is a leader.
func (s *sim) write(ops ...op) { s.edit(func() []op { return ops }) }

// edit commits the writes that mk returns at that time.
func (s *sim) edit(mk func() []op) {
	l := s.store.leader
	if l == nil || l.agent == nil || !s.store.hasMajority(l) {
		s.after(200*time.Millisecond, nil, func() { s.edit(mk) })
		return
	}
	if ops := mk(); len(ops) > 0 {
		s.store.apply(&request{a: l.agent, ops: ops, sent: s.now})
	}
}

// currentResources returns the store's current ha/resources.cfg.
func (s *sim) currentResources() *resources {
	res, _ := s.store.data[haResourcesKey].val.(*resources)
	return res
}

// setState writes a requested state, together with further writes.
func (s *sim) setState(g *guest, state pveconf.HAState, more ...op) {
	s.edit(func() []op {
		res := s.currentResources()
		conf, ok := res.config[g.id]
		if !ok {
			conf = ha.Resource{MaxRestart: 1, MaxRelocate: 1, Kind: g.kind()}
		}
		return append([]op{{haResourcesKey, res.with(g.id, state, conf)}}, more...)
	})
}

// serviceCommand is a command for one service: service SID VERB …
func (s *sim) serviceCommand(w []string) error {
	text := strings.Join(w, " ")
	if len(w) < 3 {
		return fmt.Errorf("unknown command %q", text)
	}
	kind, id, err := splitSID(w[1])
	if err != nil {
		return err
	}
	g, arg := s.guest(id), ""
	if len(w) > 3 {
		arg = w[3]
	}
	if w[2] == "add" {
		return s.addService(kind, id, w[3:])
	}
	if g == nil {
		return fmt.Errorf("command %q: no such service", text)
	}
	key := model.HACommandPrefix + g.sid
	switch w[2] {
	case "started", "enabled":
		s.setState(g, pveconf.HAStarted)
	case "stopped", "disabled", "ignored":
		s.setState(g, pveconf.HAState(w[2]))
	case "migrate":
		s.write(op{key, ha.Command{Kind: ha.CommandMigrate, Target: arg}})
	case "relocate":
		s.write(op{key, ha.Command{Kind: ha.CommandRelocate, Target: arg}})
	case "stop":
		sec, _ := strconv.Atoi(arg)
		s.setState(g, pveconf.HAStopped, op{key, ha.Command{Kind: ha.CommandStop, TimeoutSeconds: sec}})
	case "delete":
		s.edit(func() []op { return []op{{haResourcesKey, s.currentResources().with(g.id, "", ha.Resource{})}} })
	case "lock", "unlock":
		s.setLock(g, w[2] == "lock", arg)
	case "manual-migrate":
		s.manualMove(g, arg)
	case "set-static-stats":
		s.setStatic(g, w[3:])
	case "set-dynamic-stats":
		setDynamic(g, w[3:])
		s.wakeAll()
	default:
		return fmt.Errorf("unknown command %q", text)
	}
	return nil
}

// wakeAll wakes HA on each node, as a new load report would.
func (s *sim) wakeAll() {
	for _, n := range s.nodes {
		if a := n.agent; a != nil {
			s.after(time.Second, &n.agentProc, func() { a.ha.changed(a) })
		}
	}
}

// addService adds a service: NODE [STATE] [running].
func (s *sim) addService(kind string, id model.VMID, w []string) error {
	if len(w) == 0 {
		return fmt.Errorf("service %s:%s add: no node specified", kind, id)
	}
	state := pveconf.HAStarted
	if len(w) > 1 && w[1] != "enabled" {
		state = pveconf.HAState(w[1])
	}
	g := s.guest(id)
	if g == nil {
		sid := kind + ":" + id.String()
		conf := &guestConf{memoryMiB: guestMemory, cpus: 1, storage: "shared"}
		s.scenario.Inputs.Static[sid].apply(conf)
		g = s.addGuest(kind, id, conf)
		load := s.scenario.Inputs.Dynamic[sid]
		g.load = ha.Load{CPU: load.CPU, MemoryMiB: int64(load.Mem) >> 20}
		if kind == "fa" {
			g.decodeFailures(id.String())
		}
	}
	file := func() []op {
		if s.owner(g) != nil {
			return nil
		}
		return []op{{s.configKey(w[0], id), g.conf}}
	}
	add := func() {
		s.edit(func() []op {
			res := s.currentResources().with(g.id, state, ha.Resource{MaxRestart: 1, MaxRelocate: 1, Kind: g.kind()})
			return append(file(), op{haResourcesKey, res})
		})
	}
	if len(w) < 3 || w[2] == "0" {
		add()
		return nil
	}
	n := s.nodeNamed(w[0])
	if n == nil || n.agent == nil {
		return fmt.Errorf("service %s add: the guest cannot be running, because node %s is not", g.sid, w[0])
	}
	s.edit(file)
	s.startUnmanaged(n, g, add)
	return nil
}

// startUnmanaged starts a guest as a user would, as soon as its node has it, and then calls started.
func (s *sim) startUnmanaged(n *node, g *guest, started func()) {
	again := func() { s.after(100*time.Millisecond, nil, func() { s.startUnmanaged(n, g, started) }) }
	a := n.agent
	switch {
	case a != nil && a.proc(g.id) != nil:
		started()
	case a == nil || !a.lock(g.id, "start"):
		again()
	default:
		a.startGuest(startRequest{id: g.id}, func(error) {
			a.unlock(g.id)
			again()
		})
	}
}

// setLock writes the configuration's lock.
func (s *sim) setLock(g *guest, lock bool, name string) {
	s.edit(func() []op {
		n := s.owner(g)
		if n == nil {
			return nil
		}
		conf := *s.store.data[s.configKey(n.name, g.id)].val.(*guestConf)
		conf.lock = ""
		if lock {
			conf.lock = "backup"
			if name != "" {
				conf.lock = name
			}
		}
		return []op{{s.configKey(n.name, g.id), &conf}}
	})
}

// manualMove is a user's migration. It bypasses HA if HA does not manage the guest.
func (s *sim) manualMove(g *guest, target string) {
	state := s.currentResources().states[g.id]
	mode, _ := s.store.data[model.HAModeKey].val.(ha.Mode)
	n := s.owner(g)
	if state != "" && state != pveconf.HAIgnored && mode.Disarm != ha.DisarmIgnore {
		s.write(op{model.HACommandPrefix + g.sid, ha.Command{Kind: ha.CommandMigrate, Target: target}})
		return
	}
	if n == nil || n.agent == nil || n.name == target {
		return
	}
	a := n.agent
	if a.proc(g.id) != nil {
		if a.lock(g.id, "migration") {
			a.migrate(g.id, target, func(error) { a.unlock(g.id) })
		}
		return
	}
	s.edit(func() []op {
		from := s.configKey(n.name, g.id)
		ops := []op{{from, nil}, {s.configKey(target, g.id), s.store.data[from].val}}
		if key := model.ProtectedPrefix + g.id.String(); hasKey(s.store.data, key) {
			ops = append(ops, op{key, model.Protected{Node: target}})
		}
		return ops
	})
}

// stats reads "cpu 1.5 mem 2048".
func stats(w []string) map[string]float64 {
	out := map[string]float64{}
	for i := 0; i+1 < len(w); i += 2 {
		out[w[i]], _ = strconv.ParseFloat(w[i+1], 64)
	}
	return out
}

func (s *sim) setStatic(g *guest, w []string) {
	s.edit(func() []op {
		n := s.owner(g)
		if n == nil {
			return nil
		}
		conf := *s.store.data[s.configKey(n.name, g.id)].val.(*guestConf)
		for key, v := range stats(w) {
			if key == "maxcpu" {
				conf.cpus = max(1, int(v))
			} else {
				conf.memoryMiB = int64(v)
			}
		}
		return []op{{s.configKey(n.name, g.id), &conf}}
	})
}

func setDynamic(g *guest, w []string) {
	for key, v := range stats(w) {
		if key == "cpu" {
			g.load.CPU = v
		} else {
			g.load.MemoryMiB = int64(v)
		}
	}
}
