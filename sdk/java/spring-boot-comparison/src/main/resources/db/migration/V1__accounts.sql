CREATE TABLE account (name varchar(40) PRIMARY KEY, balance bigint NOT NULL);
CREATE TABLE entry (id uuid PRIMARY KEY, payment varchar(40), account varchar(40), amount bigint, status varchar(10));
INSERT INTO account VALUES ('a', 1000), ('b', 1000);
