SELECT sequence_number, position FROM move_money($1, $2, $3, $4, $5)
