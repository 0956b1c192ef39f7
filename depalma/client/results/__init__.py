"""How results reach a program, and become values or exceptions."""
