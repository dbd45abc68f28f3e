package objectstore

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"
)

// Check writes, lists, reads and deletes a probe object. Its error names the step that failed and,
// if access was denied, the permission that the step needs.
func Check(ctx context.Context, s Store) error {
	name := "kvonce-check-" + rand.Text()
	if err := s.Put(ctx, name, bytes.NewReader([]byte(name))); err != nil {
		return stepFailure(s, "write a test object", "s3:PutObject", err)
	}
	err := stepFailure(s, "list the test object", "s3:ListBucket", findProbe(ctx, s, name))
	if err == nil {
		err = stepFailure(s, "read the test object", "s3:GetObject", readProbe(ctx, s, name))
	}
	if err == nil {
		err = stepFailure(s, "list incomplete uploads", "s3:ListBucketMultipartUploads",
			s.RemoveIncomplete(ctx, name, time.Time{}))
	}
	return errors.Join(err, stepFailure(s, "delete the test object", "s3:DeleteObject", s.Delete(ctx, name)))
}

func stepFailure(s Store, step, permission string, err error) error {
	switch {
	case err == nil:
		return nil
	case !errors.Is(err, ErrDenied):
		return fmt.Errorf("cannot %s: %w", step, err)
	case !IsURL(s.String()):
		permission = "read and write access to the directory"
	}
	return fmt.Errorf("cannot %s, which needs %s: %w", step, permission, err)
}

func findProbe(ctx context.Context, s Store, name string) error {
	for o, err := range s.List(ctx, name, "") {
		if err != nil || o.Name == name {
			return err
		}
	}
	return fmt.Errorf("%s does not list an object that it has just stored", s)
}

func readProbe(ctx context.Context, s Store, name string) error {
	r, err := s.Get(ctx, name)
	if err != nil {
		return err
	}
	defer r.Close()
	content, err := io.ReadAll(io.LimitReader(r, int64(len(name))+1))
	if err == nil && string(content) != name {
		return fmt.Errorf("%s returned different content than it was given", s)
	}
	return err
}
