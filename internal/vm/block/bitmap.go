package block

import "context"

// Granularity is the number of bytes that one bit of a bitmap covers: a qcow2 cluster.
const Granularity = 64 << 10

// Bitmap names a dirty bitmap. Bitmaps are not persistent.
type Bitmap struct {
	Node string `json:"node"`
	Name string `json:"name"`
}

// BitmapInfo is the state of a bitmap.
type BitmapInfo struct {
	Name         string `json:"name"`
	DirtyBytes   int64  `json:"count"`
	Recording    bool   `json:"recording"`
	Inconsistent bool   `json:"inconsistent"`
}

// UpToDate reports whether the bitmap has recorded all writes since its creation.
func (b BitmapInfo) UpToDate() bool { return b.Recording && !b.Inconsistent }

// Action is a change of a bitmap, for [Monitor.Transaction].
type Action struct {
	Type string `json:"type"`
	Data any    `json:"data"`
}

// Add creates the bitmap, which records writes from then on.
func (b Bitmap) Add() Action { return b.add(true) }

func (b Bitmap) add(recording bool) Action {
	return Action{"block-dirty-bitmap-add", map[string]any{
		"node": b.Node, "name": b.Name, "granularity": Granularity, "disabled": !recording,
	}}
}

// CopyTo creates another bitmap of the node with the same content.
func (b Bitmap) CopyTo(name string, recording bool) []Action {
	return []Action{Bitmap{b.Node, name}.add(recording), b.MergeInto(name)}
}

// MergeInto adds the content to another bitmap of the node.
func (b Bitmap) MergeInto(name string) Action {
	return Action{
		"block-dirty-bitmap-merge", map[string]any{"node": b.Node, "target": name, "bitmaps": []string{b.Name}},
	}
}

// Clear marks everything as clean.
func (b Bitmap) Clear() Action { return Action{"block-dirty-bitmap-clear", b} }

// Remove deletes the bitmap, which must exist.
func (b Bitmap) Remove() Action { return Action{"block-dirty-bitmap-remove", b} }

// Transaction applies all actions at one instant, or none.
func (m Monitor) Transaction(ctx context.Context, actions ...Action) error {
	return m.do(ctx, "transaction", map[string]any{"actions": actions}, nil)
}

// Apply applies one action. Unlike a transaction, it does not wait for the requests in flight.
func (m Monitor) Apply(ctx context.Context, a Action) error { return m.do(ctx, a.Type, a.Data, nil) }

// RemoveBitmap deletes a bitmap if it exists.
func (m Monitor) RemoveBitmap(ctx context.Context, b Bitmap) error {
	return m.doIgnoringRefusal(ctx, "block-dirty-bitmap-remove", b)
}
