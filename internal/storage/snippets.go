package storage

import "context"

// Snippets is the content type of snippets in storage.cfg.
const Snippets = "snippets"

// MaxSnippet is the maximum size of a snippet in bytes, as in Proxmox VE.
const MaxSnippet = 1 << 20

// SnippetStore is a Driver that holds snippets: small user-provided files that guest configurations refer to, such as
// "local:snippets/user.yaml".
type SnippetStore interface {
	// Snippet returns a snippet's content, which is never nil. Errors: ErrNotFound, ErrUnavailable, model.ErrInvalid.
	Snippet(ctx context.Context, volid string) ([]byte, error)
}
