package configfs

import (
	"encoding/json"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// The generated files have the format of pmxcfs, for compatibility with scripts. Their versions are revisions of the
// store (the cluster's etcd).

type members struct {
	Nodename string               `json:"nodename"`
	Version  int64                `json:"version"`
	Cluster  clusterEntry         `json:"cluster"`
	Nodelist map[string]nodeEntry `json:"nodelist"`
}

type clusterEntry struct {
	Name    string `json:"name"`
	Version int64  `json:"version"`
	Nodes   int    `json:"nodes"`
	Quorate int    `json:"quorate"`
}

type nodeEntry struct {
	ID     int    `json:"id"`
	Online int    `json:"online"`
	IP     string `json:"ip"`
}

type guests struct {
	Version int64                 `json:"version"`
	IDs     map[string]guestEntry `json:"ids"`
}

type guestEntry struct {
	Node    string `json:"node"`
	Type    string `json:"type"`
	Version int64  `json:"version"`
}

// generate returns the content of a generated file, or nil for any other path.
func (t *tree) generate(s Snapshot, path string) []byte {
	switch path {
	case membersFile:
		return printJSON(t.members(s))
	case guestsFile:
		return printJSON(guestsIn(s, t.Journal.guests.Load()))
	case versionFile:
		return printJSON(t.versions(s))
	case logFile:
		return printJSON(map[string][]line{"data": t.Journal.lines()})
	case errorsFile:
		return []byte(t.Journal.errorsText())
	}
	return nil
}

func printJSON(v any) []byte {
	text, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		panic("encode record: " + err.Error())
	}
	return append(text, '\n')
}

func boolToInt(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

func (t *tree) members(s Snapshot) members {
	version := t.Journal.nodes.Load()
	m := members{Nodename: t.Node, Version: version, Nodelist: map[string]nodeEntry{}}
	for kv := range s.All(model.NodePrefix) {
		var n model.Node
		if json.Unmarshal(kv.Value, &n) == nil {
			m.Nodelist[n.Name] = nodeEntry{ID: n.ID, Online: boolToInt(t.Online(n.Name)), IP: n.Mgmt}
		}
	}
	m.Cluster = clusterEntry{Name: t.Cluster, Version: version, Nodes: len(m.Nodelist), Quorate: boolToInt(t.Quorate())}
	return m
}

func guestsIn(s Snapshot, version int64) guests {
	g := guests{Version: version, IDs: map[string]guestEntry{}}
	for kv := range s.All(model.ConfigPrefix + "nodes/") {
		node, id, ok := model.ParseGuestConfigKey(kv.Key)
		kind := model.KindOfKey(kv.Key)
		if ok && kind == model.CT { // without a VMID record, it is a plain file that an earlier version stored
			record, _ := s.Get(model.VMIDPrefix + id.String())
			ok = model.ReservesContainer(record.Value)
		}
		if ok {
			g.IDs[id.String()] = guestEntry{Node: node, Type: kind.Type(), Version: kv.ModRevision}
		}
	}
	return g
}

// versions returns the revisions of the files outside nodes/.
func (t *tree) versions(s Snapshot) map[string]int64 {
	v := map[string]int64{
		"starttime": t.Journal.started.Unix(), "clinfo": t.Journal.nodes.Load(), "vmlist": t.Journal.guests.Load(),
	}
	for kv := range s.All(model.ConfigPrefix) {
		if path := strings.TrimPrefix(kv.Key, model.ConfigPrefix); !strings.HasPrefix(path, "nodes/") {
			v[path] = kv.ModRevision
		}
	}
	return v
}
