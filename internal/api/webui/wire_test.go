package webui_test

import (
	"encoding"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/testutil/golden"
)

// The UI's types for the responses below /sauh are generated from the Go types, so that the type checker finds a
// renamed field. Run with -update after changing one of them.
func TestTheTypeScriptWireTypesMatchTheGoTypes(t *testing.T) {
	g := generator{t: t, types: map[string]reflect.Type{}, bodies: map[string]string{}}
	for _, root := range []any{
		api.Session{},
		api.Realm{},
		api.ACMEAccount{},
		api.ACMEAccountName{},
		api.ACMEPlugin{},
		api.ClusterCertificate{},
		api.ClusterAddressStatus{},
		api.RealmSyncJob{},
		api.ClusterStatus{},
		api.NodeInfo{},
		api.FileUse{},
		api.NetworkStatus{},
		api.GuestNetwork{},
		api.NetworkAddress{},
		api.NetworkChanges{},
		api.PortForward{},
		api.GuestReference{},
		api.JoinKey{},
		api.ConfigSnapshot{},
		api.RecoveryPlan{},
		api.StorageInfo{},
		api.Image{},
		api.ImageSource{},
		api.Examination{},
		api.NotificationStatus{},
		api.HAStatus{},
		api.HACheck{},
		api.HAPlan{},
		api.HAExplanation{},
		api.HAFenceFile{},
		api.HAFenceMethod{},
		api.HAMove{},
		api.Replication{},
		api.NewReplication{},
		api.Failover{},
		api.Reattachment{},
		api.NodeRemoval{},
		api.TaskList{},
		api.LogLine{},
		api.Launched{},
		audit.Entry{},
		model.Task{},
		rollout.Update{},
		rollout.UpdatePlan{},
	} {
		g.name(reflect.TypeOf(root))
	}
	out := "// Generated from the Go types by: go test ./internal/api/webui -run WireTypes -update\n"
	for _, name := range slices.Sorted(maps.Keys(g.bodies)) {
		out += fmt.Sprintf("\nexport interface %s {\n%s}\n", name, g.bodies[name])
	}
	golden.Check(t, "../../../web/src/api/wire.ts", out+storageTypes())
}

// storageTypes declares what the UI takes from pveconf's table of storage types.
func storageTypes() string {
	quote := func(names []string, separator string) string {
		return `"` + strings.Join(names, `"`+separator+`"`) + `"`
	}
	list := func(name string, names []string) string {
		return fmt.Sprintf("export const %s = [%s];\n", name, quote(names, ", "))
	}
	files := slices.DeleteFunc(pveconf.StorageTypeNames(), func(n string) bool {
		return !pveconf.StorageTypeOf(n).Files
	})
	return "\nexport type StorageType = " + quote(pveconf.StorageTypeNames(), " | ") + ";\n" +
		list("fileStorageTypes", files) +
		list("scheduledReplicationTypes", pveconf.ReplicatingTypes(pveconf.ReplicatesVMs)) +
		list("synchronousReplicationTypes", pveconf.ReplicatingTypes(pveconf.ReplicatesSynchronously))
}

type generator struct {
	t      *testing.T
	types  map[string]reflect.Type
	bodies map[string]string
}

// name returns the TypeScript type of what encoding/json makes of typ.
func (g generator) name(typ reflect.Type) string {
	switch kind := typ.Kind(); {
	case typ.Implements(reflect.TypeFor[encoding.TextMarshaler]()) || kind == reflect.String:
		return "string"
	case kind == reflect.Bool:
		return "boolean"
	case kind >= reflect.Int && kind <= reflect.Float64:
		return "number"
	case kind == reflect.Pointer:
		return g.name(typ.Elem())
	case kind == reflect.Slice:
		return g.name(typ.Elem()) + "[]"
	case kind == reflect.Map:
		return "Record<string, " + g.name(typ.Elem()) + ">"
	case kind != reflect.Struct:
		return "unknown"
	case typ.Name() == "":
		return "{ " + strings.Join(strings.Fields(g.fields(typ)), " ") + " }"
	}
	if known, ok := g.types[typ.Name()]; !ok {
		g.types[typ.Name()] = typ
		g.bodies[typ.Name()] = g.fields(typ)
	} else if known != typ {
		g.t.Fatalf("%s and %s have the same name", known, typ)
	}
	return typ.Name()
}

func (g generator) fields(typ reflect.Type) string {
	var out strings.Builder
	for field := range typ.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case name == "-" || !field.IsExported():
			continue
		case name == "" && field.Anonymous:
			out.WriteString(g.fields(field.Type))
			continue
		case name == "":
			name = field.Name
		case strings.Contains(name, "-"):
			name = `"` + name + `"`
		}
		value := g.name(field.Type)
		if strings.Contains(options, "omit") {
			name += "?"
		} else if slices.Contains([]reflect.Kind{reflect.Slice, reflect.Map, reflect.Pointer}, field.Type.Kind()) {
			value += " | null"
		}
		fmt.Fprintf(&out, "  %s: %s;\n", name, value)
	}
	return out.String()
}
