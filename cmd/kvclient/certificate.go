package main

import (
	"context"
	"crypto/tls"
	"log/slog"
	"os"
	"sync/atomic"

	"github.com/kvonce/kvonce/internal/wire/secure"
)

// rereadCertificate makes each connection present the certificate that is in the files now, because
// commands such as lock and watch can run for longer than a certificate is valid.
func rereadCertificate(config *tls.Config, files secure.Files) {
	if !isRegularFile(files.Certificate) || !isRegularFile(files.Key) {
		return // a pipe can be read only once
	}
	var current atomic.Pointer[tls.Certificate]
	current.Store(&config.Certificates[0])
	config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		// The files do not match while a renewal has replaced only one of them.
		if pair, err := files.KeyPair(); err == nil {
			current.Store(&pair)
		}
		if pair := current.Load(); request.SupportsCertificate(pair) == nil {
			return pair, nil
		}
		return &tls.Certificate{}, nil // as crypto/tls does, let the node decide whether it needs one
	}
}

func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

// certificateWarnings prints the client's warning about a rejected certificate, because a command such
// as watch would otherwise retry silently. It discards the rest of the client's log.
type certificateWarnings struct {
	slog.Handler
	app *app
}

// Enabled implements slog.Handler.
func (certificateWarnings) Enabled(_ context.Context, level slog.Level) bool {
	return level == slog.LevelWarn
}

// Handle implements slog.Handler.
func (w certificateWarnings) Handle(_ context.Context, r slog.Record) error {
	for attr := range r.Attrs {
		if r.Message == secure.CertificateWarning && attr.Key == "err" {
			w.app.hint("%s: %v", r.Message, attr.Value)
		}
	}
	return nil
}
