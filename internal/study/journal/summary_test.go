package journal

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// releasedFields are the fields of summary.json that programs rely on, by type. Unlike the golden files, -update does
// not change them: add to this list, and never remove from it.
func releasedFields() map[string]string {
	return map[string]string{
		"string": `verdict begin failures.step failures.reason migrations.from migrations.to failovers.kind failovers.node
			parameters.name parameters.target parameters.unit parameters.what
			parameters.checks.name parameters.checks.target parameters.checks.unit parameters.checks.note
			host.name host.system host.kernel host.cpu host.qemu host.accel host.sauh host.commit host.go`,
		"float64": `seconds parameters.measured parameters.checks.measured parameters.checks.values
			migrations.gap_ms migrations.total_ms migrations.bare_gap_ms failovers.to_start_s failovers.to_answer_s
			ledger.acknowledged ledger.lost ledger.wrong host.cores host.memory_mib host.load_begin host.load_end`,
		"bool": `parameters.pass parameters.checks.pass`,
		"[]interface {}": `parameters parameters.checks parameters.checks.values migrations failovers ` +
			`failures`,
		"map[string]interface {}": `ledger host`,
	}
}

func TestTheSummaryKeepsItsReleasedFields(t *testing.T) {
	r := passingRun()
	r.Failures = []Failure{{Step: "a step", Reason: "a reason"}}
	r.Parameters[0].Checks[0].Values = []float64{100}
	text, err := Summary(r)
	if err != nil {
		t.Fatal(err)
	}
	var decoded any
	if err := json.Unmarshal(text, &decoded); err != nil {
		t.Fatal(err)
	}
	found := map[string]bool{}
	collectFields(found, "", decoded)
	for typ, fields := range releasedFields() {
		for field := range strings.FieldsSeq(fields) {
			if !found["."+field+" "+typ] {
				t.Errorf("summary.json has no field %s of type %s", field, typ)
			}
		}
	}
}

// collectFields records the path and type of v and of everything in it. List elements have the path of their list.
func collectFields(found map[string]bool, path string, v any) {
	found[fmt.Sprintf("%s %T", path, v)] = true
	switch v := v.(type) {
	case map[string]any:
		for key, value := range v {
			collectFields(found, path+"."+key, value)
		}
	case []any:
		for _, value := range v {
			collectFields(found, path, value)
		}
	}
}
