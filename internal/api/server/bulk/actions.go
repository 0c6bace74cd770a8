package bulk

import (
	"cmp"
	"net/url"
	"strconv"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The defaults of Proxmox VE.
const (
	powerWorkers           = 4
	migrationWorkers       = 1
	shutdownTimeoutSeconds = 180
)

// ordering is how an action treats the startup option.
type ordering int

const (
	unordered ordering = iota
	startOrder
	reverseOrder
)

// action is what a bulk request does to each of its guests.
type action struct {
	privilege string
	workers   int64 // unless the request sets it
	order     ordering
	plan      func(*entry) step
}

// step is the request for one guest, or the reason why it needs none.
type step struct {
	skip   string
	path   string // below the guest's path
	params url.Values
	done   string // the result in the log: "started"
}

// copyParams returns those of the named parameters that the request has.
func copyParams(a rest.Args, names ...string) url.Values {
	v := url.Values{}
	for _, name := range names {
		if a.Has(name) {
			v.Set(name, a[name])
		}
	}
	return v
}

// start also resumes paused guests, so that it undoes a bulk suspend. Without force, a node's startall does what the
// node does when it boots.
func start(a rest.Args) (action, error) {
	likeBoot := a.Has("node") && !a.Bool("force")
	return action{privilege: "VM.PowerMgmt", workers: powerWorkers, order: startOrder, plan: func(g *entry) step {
		switch {
		case g.Template:
			return step{skip: "it is a template"}
		case likeBoot && !g.onBoot:
			return step{skip: "onboot is not set; use force to start it"}
		case likeBoot && g.HA != "" && !a.Has("vms"):
			return step{skip: "it follows its requested HA state; use force to start it"}
		case g.QMPStatus == "paused" && !likeBoot:
			return step{path: "status/resume", done: "resumed"}
		case g.Status == "running":
			return step{skip: "it is already running"}
		case g.HA != "":
			return step{path: "status/start", params: copyParams(a, "timeout"), done: "start requested from HA"}
		}
		return step{path: "status/start", params: copyParams(a, "timeout"), done: "started"}
	}}, nil
}

// shutdown with a timeout of 0 stops the guests immediately.
func shutdown(a rest.Args) (action, error) {
	force, immediate := a["force-stop"] != "0", a["timeout"] == "0"
	if immediate && !force {
		return action{}, rest.InvalidParam("timeout", "0 stops the guests immediately, which requires force-stop")
	}
	return action{privilege: "VM.PowerMgmt", workers: powerWorkers, order: reverseOrder, plan: func(g *entry) step {
		switch {
		case g.Status == "stopped" && g.HA != string(pveconf.HAStarted): // HA would start that one again
			return step{skip: "it is not running"}
		case immediate:
			return step{path: "status/stop", params: url.Values{"overrule-shutdown": {"1"}}, done: "stopped"}
		}
		seconds := int64(shutdownTimeoutSeconds)
		if g.startup.DownSeconds > 0 {
			seconds = g.startup.DownSeconds
		}
		params := url.Values{"timeout": {strconv.FormatInt(a.Int("timeout", seconds), 10)}}
		if force {
			params.Set("forceStop", "1")
		}
		return step{path: "status/shutdown", params: params, done: "shut down"}
	}}, nil
}

// suspend pauses guests, or hibernates them with to-disk. As in Proxmox VE, a node's suspendall always hibernates.
func suspend(a rest.Args) (action, error) {
	toDisk := a.Bool("to-disk") || a.Has("node")
	if a.Has("statestorage") && !toDisk {
		return action{}, rest.InvalidParam("statestorage", "requires to-disk")
	}
	return action{privilege: "VM.PowerMgmt", workers: powerWorkers, order: reverseOrder, plan: func(g *entry) step {
		switch {
		case g.Status == "stopped":
			return step{skip: "it is not running"}
		case toDisk && g.Kind() == model.CT:
			return step{skip: "a container cannot hibernate"}
		case toDisk:
			params := copyParams(a, "statestorage")
			params.Set("todisk", "1")
			return step{path: "status/suspend", params: params, done: "hibernated"}
		case g.QMPStatus == "paused":
			return step{skip: "it is already paused"}
		}
		return step{path: "status/suspend", done: "suspended"}
	}}, nil
}

// migrate moves running guests only with online, which a node's migrateall implies. Containers are then restarted.
func migrate(a rest.Args) (action, error) {
	target := a["target"]
	return action{privilege: "VM.Migrate", workers: migrationWorkers, plan: func(g *entry) step {
		if g.Node == target {
			return step{skip: "it is already on node " + target}
		}
		params := copyParams(a, "target", "online", "with-local-disks")
		if a.Has("node") {
			params.Set("online", "1")
		}
		if g.Kind() == model.CT {
			params = url.Values{"target": {target}, "restart": {cmp.Or(params.Get("online"), "0")}}
		}
		return step{path: "migrate", params: params, done: "migrated to node " + target}
	}}, nil
}
