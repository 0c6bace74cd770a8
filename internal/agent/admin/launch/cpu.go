package launch

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// nodeRecord returns a node's record, or the zero value if it has none.
func (s *Service) nodeRecord(name string) model.Node {
	record, _ := storecache.Get[model.Node](s.Cache.Snapshot(), model.NodePrefix+name)
	return record.Value
}

// lacksCPU reports whether a node is known not to offer a CPU level.
func (s *Service) lacksCPU(node, level string) bool {
	offered := strings.Fields(s.nodeRecord(node).CPUFeatures)
	return len(offered) > 0 && !meetsLevel(offered, level)
}

func meetsLevel(features []string, level string) bool {
	return len(cpu.Lacking(cpu.Of(level), features)) == 0
}

// withCPU returns the guest's options with a CPU model that boots the image. A vendor's model, whose features are
// unknown, is accepted unchecked.
func (s *Service) withCPU(l api.Launch) (map[string]string, error) {
	level, params := l.Image.CPU, l.Guest.Params
	if level == "" {
		return params, nil
	}
	if s.lacksCPU(s.Node, level) {
		return nil, model.Invalidf("node", "%s needs an %s CPU, which node %s does not offer; choose another node or "+
			"image", l.Image.Name, level, s.Node)
	}
	if params["cpu"] == "" && !meetsLevel(cpu.Of(cpu.Floor), level) {
		params = maps.Clone(params)
		params["cpu"] = level
	}
	chosen, _ := pveconf.ParseCPU(params["cpu"]) // an invalid value is reported when the guest is created
	name := cmp.Or(chosen.Type, cpu.Floor)
	features := cpu.Of(name)
	if name == qemu.BaselineCPU {
		features = state.Roster{Cache: s.Cache}.CommonCPU(s.nodeRecord(s.Node).Accel)
	}
	known := features != nil || slices.Contains([]string{"kvm64", "qemu64", "kvm32", "qemu32"}, name)
	if known && !meetsLevel(features, level) {
		return nil, model.Invalidf("config", "%s does not boot with the CPU model %s; omit cpu, or use cpu=%s",
			l.Image.Name, name, level)
	}
	return params, nil
}
