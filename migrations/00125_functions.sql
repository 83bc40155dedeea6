-- +goose Up

-- The functions of release 1.16.0 differ from those of 1.15.0, whose brokers this version keeps out.
